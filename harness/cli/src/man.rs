//! `firedrill man`: generates manual pages from the command definition.

use std::path::PathBuf;

use firedrill_core::base::Exit;

use crate::{
    error::{Ended, OrExit as _},
    output::out,
};

const EXAMPLES: &str = "\
Examples:
  firedrill man | man -l -
  firedrill man --dir ~/.local/share/man/man1   also write a page for each subcommand";

/// Arguments of `man`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Write the main page and one page per subcommand into this directory
    #[arg(long)]
    dir: Option<PathBuf>,
}

pub(crate) fn main(args: &Args) -> Ended {
    if let Some(dir) = &args.dir {
        let written = std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(crate::command(), dir));
        written.or_fail_to(format!("write manual pages into {}", dir.display()), Exit::Internal)?;
    } else {
        let mut page = Vec::new();
        let rendered = clap_mangen::Man::new(crate::command()).render(&mut page);
        rendered.or_fail_to("render the manual page", Exit::Internal)?;
        out(&String::from_utf8_lossy(&page));
    }
    Ok(Exit::Pass)
}
