//! The roles that this test binary runs when it is started as a node.

use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
};

use nix::sys::signal::{SigHandler, Signal, signal};

/// Environment variable that holds the role and its arguments, such as the client and peer addresses.
pub(super) const ROLE: &str = "FIREDRILL_TEST_ROLE";

/// Returns this process's role, or `None` if it is the test runner.
pub(super) fn from_env() -> Option<String> {
    std::env::var(ROLE).ok()
}

/// Runs `role` to completion.
pub(super) fn run(role: &str) {
    let words: Vec<&str> = role.split(' ').collect();
    match words[..] {
        ["relay", clients, nodes] => relay(clients, nodes),
        ["stubborn", clients, nodes] => {
            // SAFETY: ignoring a signal installs no handler.
            unsafe { signal(Signal::SIGTERM, SigHandler::SigIgn) }.unwrap();
            relay(clients, nodes);
        }
        ["agent", control, peer] => super::agent::run(control, peer),
        ["observe", behaviour, peer] => print_line(&super::agent::observe(behaviour, peer)),
        ["gossip", client, own, index, peers] => super::missed_faults::serve(client, own, index, peers),
        ["keeps", dir] => super::disk::write_files(dir.as_ref()),
        ["finds_all", dir] => super::disk::verify_after_kill(dir.as_ref()),
        ["finds", dir] => super::disk::verify_after_power_loss(dir.as_ref()),
        ["drains", address] => super::lifecycle::serve(address),
        ["http-token", address, after_restart] => super::http::serve(address, after_restart),
        ["member", address] => super::migrations::serve(address),
        ["witness", address, task] => super::server_faults::serve(address, task),
        ["early", ..] => {
            eprintln!("no such luck");
            std::process::exit(3)
        }
        #[cfg(feature = "docker")]
        ["harness", dir] => super::residue::harness(std::path::Path::new(dir)),
        ["drill", backend] => super::drills::run_until_interrupted(backend),
        _ => panic!("no role {role}"),
    }
}

/// Prints and flushes a line for the parent process.
pub(super) fn print_line(line: &str) {
    println!("{line}");
    io::stdout().flush().unwrap();
}

/// Echoes on the peer address. On the client address, the first line is an address to which the rest of the connection
/// is relayed.
fn relay(clients: &str, nodes: &str) {
    let (clients, nodes) = (TcpListener::bind(clients).unwrap(), TcpListener::bind(nodes).unwrap());
    print_line("ready");
    std::thread::spawn(move || {
        for stream in nodes.incoming().flatten() {
            std::thread::spawn(move || io::copy(&mut &stream, &mut &stream));
        }
    });
    for stream in clients.incoming().flatten() {
        // An error ends only this connection's thread.
        std::thread::spawn(move || -> io::Result<u64> {
            let mut from = BufReader::new(stream.try_clone()?);
            let mut line = String::new();
            from.by_ref().take(64).read_line(&mut line)?;
            let to = TcpStream::connect(line.trim())?;
            let (back, answers) = (stream, to.try_clone()?);
            std::thread::spawn(move || {
                let _ = io::copy(&mut &answers, &mut &back);
                back.shutdown(Shutdown::Both)
            });
            io::copy(&mut from, &mut &to)
        });
    }
}
