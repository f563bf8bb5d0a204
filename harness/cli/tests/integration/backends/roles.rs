//! The roles that this test binary runs when it is started as a node.

use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    process::ExitCode,
};

use nix::sys::signal::{SigHandler, Signal, signal};

use crate::runner::block_on;

/// Environment variable that holds the role and its arguments, such as the client and peer addresses.
pub(crate) const ROLE: &str = "FIREDRILL_TEST_ROLE";
/// The client and peer ports of a relay in its own container.
#[cfg(feature = "docker")]
pub(super) const FIXED_PORTS: [u16; 2] = [7000, 7001];

/// Returns the path of this test binary.
pub(super) fn program() -> String {
    std::env::current_exe().unwrap().display().to_string()
}

#[cfg(feature = "docker")]
pub(super) fn relay_on_fixed_ports() -> String {
    format!("relay 0.0.0.0:{} 0.0.0.0:{}", FIXED_PORTS[0], FIXED_PORTS[1])
}

/// Runs `role` to completion.
pub(crate) fn run(role: &str) -> ExitCode {
    let words: Vec<&str> = role.split(' ').collect();
    match words[..] {
        ["relay", clients, nodes] => relay(clients, nodes),
        ["stubborn", clients, nodes] => {
            // SAFETY: ignoring a signal installs no handler.
            unsafe { signal(Signal::SIGTERM, SigHandler::SigIgn) }.unwrap();
            relay(clients, nodes);
        }
        ["headless", ref then @ ..] => {
            let then = then.join(" ");
            std::thread::spawn(move || {
                while std::fs::read_link("/proc/self/exe").is_ok() {
                    std::thread::yield_now();
                }
                std::fs::write("headless", "").unwrap();
                if !then.is_empty() {
                    let _ = run(&then);
                }
                loop {
                    std::thread::park();
                }
            });
            // SAFETY: this ends only the main thread, and the other thread borrows nothing from it.
            unsafe { nix::libc::syscall(nix::libc::SYS_exit, 0) };
        }
        ["agent", control, peer] => super::agent::run(control, peer),
        ["keeper", address, _] => super::client_hosts::keep_connections(address),
        ["observe", behaviour, peer] => print_line(&super::agent::observe(behaviour, peer)),
        ["gossip", client, own, index, peers] => super::missed_faults::serve(client, own, index, peers),
        ["keeps", dir] => super::disk::write_files(dir.as_ref()),
        ["finds_all", dir] => super::disk::verify_after_kill(dir.as_ref()),
        ["finds", dir] => super::disk::verify_after_power_loss(dir.as_ref()),
        ["drains", address] => super::lifecycle::serve(address),
        ["http", address] => super::http::serve(address),
        ["member", address] => super::migrations::serve(address),
        ["witness", address, index, tasks] => super::server_faults::serve(address, index, tasks),
        ["front", address, store] => super::applications::serve(address, store),
        ["store"] => super::closures::kv_store::main().unwrap(),
        ["driver", traits] => super::fake_broker::serve(traits),
        #[cfg(feature = "docker")]
        ["harness", dir] => block_on(super::residue::harness(dir.as_ref())),
        ["drill", backend, name] => block_on(super::drills::run_until_interrupted(backend, name)),
        ["suite", backend] => return super::suite::run(backend),
        ["early", ..] => {
            eprintln!("no such luck");
            return 3.into();
        }
        _ => panic!("no role {role}"),
    }
    ExitCode::SUCCESS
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
            let to = TcpStream::connect(line.trim()).inspect_err(|error| eprintln!("{}: {error}", line.trim()))?;
            let (back, answers) = (stream, to.try_clone()?);
            std::thread::spawn(move || {
                let _ = io::copy(&mut &answers, &mut &back).inspect_err(|error| eprintln!("{}: {error}", line.trim()));
                back.shutdown(Shutdown::Both)
            });
            io::copy(&mut from, &mut &to)
        });
    }
}
