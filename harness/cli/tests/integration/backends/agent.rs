//! A node that tries socket behaviours against a peer on request, and serves as that peer.

use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream, ToSocketAddrs as _, UdpSocket},
    os::unix::process::CommandExt as _,
    process::Command,
    sync::{Mutex, OnceLock, mpsc},
    thread,
    time::Duration,
};

use socket2::SockRef;

use super::roles::{ROLE, print_line};

/// Timeout for what must happen.
const PATIENT: Duration = Duration::from_secs(20);
/// Timeout for what may never happen.
const BRIEF: Duration = Duration::from_secs(1);

/// A connection that stays open between requests.
static HELD: OnceLock<TcpStream> = OnceLock::new();

/// Runs the node. Each line on `control` is a behaviour and a peer address, and is answered with the result.
pub(super) fn run(control: &str, peer: &str) {
    serve(peer);
    let control = TcpListener::bind(control).unwrap();
    print_line("ready");
    for mut stream in control.incoming().flatten() {
        let mut line = String::new();
        if let Ok(1..) = BufReader::new(&stream).read_line(&mut line) {
            let (behaviour, peer) = line.trim().split_once(' ').unwrap();
            let _ = stream.write_all(observe(behaviour, peer).as_bytes());
        }
    }
}

/// Serves the far end of the behaviours on TCP and UDP, in the background. Returns the address.
pub(super) fn serve(address: &str) -> SocketAddr {
    let listener = TcpListener::bind(address).unwrap();
    let address = listener.local_addr().unwrap();
    let udp = UdpSocket::bind(address).unwrap();
    thread::spawn(move || {
        let mut bytes = [0; 9000];
        while let Ok((count, from)) = udp.recv_from(&mut bytes) {
            let _ = udp.send_to(&bytes[..count], from);
        }
    });
    thread::spawn(move || {
        let (notes, noted) = mpsc::channel();
        let noted = Mutex::new(noted);
        thread::scope(|scope| {
            for stream in listener.incoming().flatten() {
                let (notes, noted) = (&notes, &noted);
                scope.spawn(move || answer(&stream, notes, noted));
            }
        });
    });
    address
}

/// Serves one connection. Its first byte selects what to do.
fn answer(
    mut stream: &TcpStream,
    notes: &mpsc::Sender<String>,
    noted: &Mutex<mpsc::Receiver<String>>,
) -> io::Result<()> {
    let mut mode = [0];
    stream.read_exact(&mut mode)?;
    match &mode {
        b"e" => io::copy(&mut { stream }, &mut { stream }).map(drop),
        b"r" => SockRef::from(stream).set_linger(Some(Duration::ZERO)),
        b"n" => {
            // Note how the connection ends, for the next `?`.
            let _ = notes.send(describe(io::read_to_string(stream)));
            Ok(())
        }
        b"?" => {
            let note = noted.lock().unwrap().recv_timeout(PATIENT).unwrap_or_default();
            stream.write_all(note.as_bytes())
        }
        b"a" => write!(stream, "{}", stream.peer_addr()?.ip()),
        _ => stream.write_all(b"bye"),
    }
}

fn describe(result: io::Result<String>) -> String {
    result.unwrap_or_else(|error| format!("{:?}", error.kind()))
}

/// Tries a behaviour against `peer` and describes the result.
pub(super) fn observe(behaviour: &str, peer: &str) -> String {
    describe(attempt(behaviour, peer))
}

fn attempt(behaviour: &str, peer: &str) -> io::Result<String> {
    let address = peer.to_socket_addrs()?.min_by_key(SocketAddr::is_ipv6).unwrap();
    let open = |first: &[u8]| {
        let mut stream = TcpStream::connect_timeout(&address, PATIENT)?;
        stream.set_read_timeout(Some(PATIENT))?;
        stream.write_all(first).map(|()| stream)
    };
    let echo = |bytes: &[u8]| {
        let (stream, mut back) = (open(b"e")?, Vec::new());
        thread::scope(|scope| {
            scope.spawn(|| {
                (&stream)
                    .write_all(bytes)
                    .and_then(|()| stream.shutdown(Shutdown::Write))
            });
            (&stream).read_to_end(&mut back)
        })?;
        Ok(format!("intact: {}", back == bytes))
    };
    match behaviour {
        "connect" => TcpStream::connect_timeout(&address, BRIEF).map(|_| "connected".to_owned()),
        "half-close" => echo(b"hello"),
        "bulk" => echo(&(0..4_000_000_u32).map(|n| (n % 251) as u8).collect::<Vec<_>>()),
        "many" => {
            let streams: Vec<_> = (0..100).map(|_| open(b"c")).collect::<Result<_, _>>()?;
            let answers = streams.iter().map(io::read_to_string);
            Ok(answers
                .filter(|it| it.as_ref().is_ok_and(|it| it == "bye"))
                .count()
                .to_string())
        }
        "server-close" => io::read_to_string(open(b"c")?),
        "server-reset" => io::read_to_string(open(b"r")?),
        "source" => io::read_to_string(open(b"a")?),
        "send-and-close" => {
            drop(open(b"nlast words")?);
            io::read_to_string(open(b"?")?)
        }
        "client-reset" => {
            let stream = open(b"n")?;
            // A round trip on another connection lets the server accept this one first.
            echo(b"wait")?;
            SockRef::from(&stream).set_linger(Some(Duration::ZERO))?;
            drop(stream);
            io::read_to_string(open(b"?")?)
        }
        "from-child" => {
            let mut child = Command::new(std::env::current_exe()?);
            child.env(ROLE, format!("observe half-close {peer}")).process_group(0);
            Ok(String::from_utf8_lossy(&child.output()?.stdout).trim().to_owned())
        }
        "udp" => Ok(format!("{:?}", datagrams(address, 1, 1)?)),
        "udp-fragments" => Ok(format!("{:?}", datagrams(address, 1, 8000)?)),
        "udp-burst" => Ok(format!("{:?}", datagrams(address, 50, 1)?)),
        "exit" => std::process::exit(0),
        "hold" => open(b"n").map(|stream| HELD.set(stream)).map(|_| "held".to_owned()),
        "write-held" => HELD.get().unwrap().write_all(b"unsent").map(|()| "written".to_owned()),
        "hostname" => Ok(nix::unistd::gethostname()?.to_string_lossy().into_owned()),
        _ => panic!("no behaviour {behaviour}"),
    }
}

/// Sends `count` numbered datagrams of `size` bytes, and returns the numbers of the echoes in order of arrival.
fn datagrams(peer: SocketAddr, count: u8, size: usize) -> io::Result<Vec<u8>> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.connect(peer)?;
    socket.set_read_timeout(Some(BRIEF))?;
    for number in 0..count {
        socket.send(&vec![number; size])?;
    }
    let (mut echoes, mut bytes) = (Vec::new(), [0; 9000]);
    loop {
        match socket.recv(&mut bytes) {
            Ok(_) if count == 1 => return Ok(vec![bytes[0]]),
            Ok(_) => echoes.push(bytes[0]),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(echoes),
            Err(error) => return Err(error),
        }
    }
}
