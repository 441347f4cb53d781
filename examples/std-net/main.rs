//! A web server that needs only the standard library: `--port 8081:8080`.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};

fn main() -> io::Result<()> {
    for client in TcpListener::bind("0.0.0.0:8080")?.incoming() {
        if let Err(error) = client.and_then(respond) {
            eprintln!("{error}");
        }
    }
    Ok(())
}

fn respond(mut client: TcpStream) -> io::Result<()> {
    for line in BufReader::new(&client).lines() {
        if line?.is_empty() {
            break;
        }
    }
    client.write_all(b"HTTP/1.0 200 OK\r\n\r\nhello from std::net\n")
}
