//! Minimal HTTP servers and clients, for a single request each.

use std::io::{BufRead, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::thread::JoinHandle;
use std::time::Duration;

/// Serves `bytes` to the first client. Returns the port and the server thread.
pub fn serve_once(bytes: Vec<u8>) -> anyhow::Result<(u16, JoinHandle<()>)> {
    serve_once_at(Ipv4Addr::LOCALHOST, bytes)
}

/// Like `serve_once`, but listens on `address`.
pub fn serve_once_at(address: Ipv4Addr, bytes: Vec<u8>) -> anyhow::Result<(u16, JoinHandle<()>)> {
    let listener = TcpListener::bind((address, 0))?;
    let port = listener.local_addr()?.port();
    let serving = std::thread::spawn(move || {
        let Ok((mut stream, _)) = listener.accept() else {
            return;
        };
        let mut request = [0; 4096];
        let _ = stream.read(&mut request);
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", bytes.len());
        // A client that disconnects early reports its own error.
        let _ = stream.write_all(head.as_bytes());
        let _ = stream.write_all(&bytes);
    });
    Ok((port, serving))
}

/// Reads an HTTP message whose body is delimited by `Content-Length`, and returns its head and body.
pub fn read_message(mut reader: impl BufRead) -> anyhow::Result<(String, Vec<u8>)> {
    let mut head = String::new();
    let mut length = 0;
    while reader.read_line(&mut head)? > 2 {
        let line = head.lines().last().unwrap_or_default().to_lowercase();
        if let Some(value) = line.strip_prefix("content-length:") {
            length = value.trim().parse()?;
        }
    }
    anyhow::ensure!(head.ends_with("\r\n\r\n"), "the peer hung up");
    let mut body = Vec::new();
    reader.take(length).read_to_end(&mut body)?;
    anyhow::ensure!(body.len() as u64 == length, "the peer hung up");
    Ok((head, body))
}

/// Sends `request` to a loopback port, and returns all that arrives until the server closes the connection.
pub fn request_once(port: u16, request: &str, timeout: Duration) -> anyhow::Result<Vec<u8>> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(request.as_bytes())?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response)?;
    Ok(response)
}
