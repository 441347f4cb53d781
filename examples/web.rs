//! A web server. The node opens the port, and the program finds it as descriptor 3.

use std::io::{Read, Result, Write};
use std::net::TcpListener;
use std::os::fd::FromRawFd;

const PAGE: &[u8] = b"HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n<h1>hello from Rust</h1>\n";

fn main() -> Result<()> {
    // SAFETY: nothing else in this program uses the descriptor.
    let listener = unsafe { TcpListener::from_raw_fd(3) };
    loop {
        let (mut client, _) = listener.accept()?;
        let request = client.read(&mut [0; 8192]);
        if let Err(error) = request.and_then(|_| client.write_all(PAGE)) {
            eprintln!("{error}");
        }
    }
}
