//! Tests the live terminal display of the current phase and the active faults.

use std::{fs::File, io::Read as _, process::Stdio};

use nix::pty::{Winsize, openpty};

use crate::common::{Bench, single_node};

pub(super) fn terminal_shows_phase_and_active_faults() {
    let bench = Bench::new();
    let size = Winsize {
        ws_row: 40,
        ws_col: 200,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    let terminal = openpty(Some(&size), None).expect("a terminal");
    let yaml = single_node().replace("kill: all, heal_after: 1500ms", "freeze: all, heal_after: 2s");
    let mut command = bench.command(&yaml, &[]);
    command
        .env("TERM", "xterm")
        .stdout(Stdio::null())
        .stderr(terminal.slave);
    let mut child = command.spawn().unwrap();
    // `command` holds a copy of the slave end, which would keep the terminal open after the run.
    drop(command);
    let mut shown = Vec::new();
    // Reading fails once the run has closed the terminal.
    let _ = File::from(terminal.master).read_to_end(&mut shown);
    child.wait().unwrap();
    let shown = String::from_utf8_lossy(&shown);
    for wanted in ["[warm-up]", "[disturb]", "⚡1-freeze n1", "backlog"] {
        assert!(shown.contains(wanted), "no `{wanted}` in:\n{shown}");
    }
    // The display is redrawn repeatedly while settling, and must no longer list the healed fault.
    let frame = shown.rsplit("[settle]").nth(1).expect("it was shown");
    assert!(
        shown.matches("[settle]").count() > 1 && !frame.contains('⚡'),
        "{frame}"
    );
}
