//! A tiny HTTP store to run drills against: `kv_store --listen ADDR --data DIR [--buffered]`.
//!
//! `PUT /items/ID` stores an ID, `GET /items` lists one ID per line, and `GET /healthz` reports readiness. A write is
//! acknowledged once it is in a file. With `--buffered` it stays in memory, so killing the process loses it.

use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    path::Path,
    sync::Mutex,
};

struct Store {
    items: String,
    /// `None` with `--buffered`.
    file: Option<File>,
}

pub(crate) fn main() -> io::Result<()> {
    let args: Vec<String> = std::env::args().collect();
    let usage = || io::Error::other("usage: kv_store --listen ADDR --data DIR [--buffered]");
    let value = |flag: &str| args.iter().skip_while(|arg| *arg != flag).nth(1).ok_or_else(usage);
    let (listen, data) = (value("--listen")?, value("--data")?);
    fs::create_dir_all(data)?;
    let path = Path::new(data).join("items");
    let file = File::options().create(true).append(true).open(&path)?;
    let file = (!args.iter().any(|arg| arg == "--buffered")).then_some(file);
    let items = fs::read_to_string(&path)?;
    let (store, listener) = (&Mutex::new(Store { items, file }), TcpListener::bind(listen)?);
    std::thread::scope(|scope| {
        for stream in listener.incoming().flatten() {
            scope.spawn(move || serve(&stream, store));
        }
    });
    Ok(())
}

/// Answers requests until the client closes the connection or asks the server to.
fn serve(mut stream: &TcpStream, store: &Mutex<Store>) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let lines = reader.by_ref().lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let Some(request) = head.first() else { return Ok(()) };
        let headers = head.iter().filter_map(|line| line.split_once(':'));
        let header = |name| Some(headers.clone().find(|it| it.0.eq_ignore_ascii_case(name))?.1.trim());
        let length = header("content-length").and_then(|it| it.parse().ok()).unwrap_or(0);
        io::copy(&mut reader.by_ref().take(length), &mut io::sink())?;
        let (status, body) = respond(request, store)?;
        let response = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(response.as_bytes())?;
        if header("connection").is_some_and(|it| it.eq_ignore_ascii_case("close")) {
            return Ok(());
        }
    }
}

fn respond(request: &str, store: &Mutex<Store>) -> io::Result<(&'static str, String)> {
    let mut store = store.lock().map_err(|_| io::Error::other("a request panicked"))?;
    Ok(match request.split(' ').collect::<Vec<_>>()[..] {
        ["GET", "/healthz", _] => ("200 OK", String::new()),
        ["GET", "/items", _] => ("200 OK", store.items.clone()),
        ["PUT", path, _] if path.starts_with("/items/") => {
            let line = format!("{}\n", &path["/items/".len()..]);
            if let Some(file) = &mut store.file {
                file.write_all(line.as_bytes())?;
            }
            store.items.push_str(&line);
            ("200 OK", String::new())
        }
        _ => ("404 Not Found", String::new()),
    })
}
