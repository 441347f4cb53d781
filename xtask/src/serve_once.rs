//! The smallest web server: one page for one client.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::thread::JoinHandle;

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
