//! The tutorial's web page: counts visitors in the store, and shows a secret.
//!
//! Run it with `--handler cgi --key-prefix guestbook: --secret motto`.

use std::error::Error;
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::fd::{FromRawFd, RawFd};
use std::{env, fs};

/// The address of the host `store`.
const STORE: [u8; 4] = [127, 0, 0, 2];

fn main() -> Result<(), Box<dyn Error>> {
    let motto = fs::read_to_string("/run/secrets/motto")
        .map_err(|error| format!("cannot read the secret motto: {error}"))?;
    let user = env::var("REDIS_USERNAME")?;
    let password = env::var("REDIS_PASSWORD")?;
    let store = connect(STORE, 6379)?;
    request(&store, &format!("AUTH {user} {password}"))?;
    let visits = request(&store, "INCR guestbook:visits")?;
    println!("Content-Type: text/plain\n");
    println!("Hello, visitor {visits}. {}", motto.trim());
    Ok(())
}

/// Sends a Redis command whose reply is a status or a number.
fn request(mut store: &TcpStream, command: &str) -> Result<String, Box<dyn Error>> {
    store.write_all(format!("{command}\r\n").as_bytes())?;
    let mut reply = String::new();
    BufReader::new(store).read_line(&mut reply)?;
    match reply.trim().strip_prefix(['+', ':']) {
        Some(value) => Ok(value.to_string()),
        None => Err(reply.trim().into()),
    }
}

/// WASI preview 1 cannot connect, so this calls WasmEdge's extension, as the crate `wasmedge_wasi_socket` does.
fn connect(address: [u8; 4], port: u32) -> io::Result<TcpStream> {
    const AF_INET: u32 = 1;
    const SOCK_STREAM: u32 = 2;
    #[repr(C)]
    struct Address<'a>(&'a [u8; 4], usize);
    #[link(wasm_import_module = "wasi_snapshot_preview1")]
    // SAFETY: these are the signatures of the extension, which keeps no pointer.
    unsafe extern "C" {
        safe fn sock_open(family: u32, kind: u32, socket: &mut RawFd) -> i32;
        safe fn sock_connect(socket: RawFd, address: &Address, port: u32) -> i32;
    }
    let check = |errno| match errno {
        0 => Ok(()),
        _ => Err(io::Error::from_raw_os_error(errno)),
    };
    let mut socket = 0;
    check(sock_open(AF_INET, SOCK_STREAM, &mut socket))?;
    // SAFETY: the descriptor is open and has no other owner.
    let stream = unsafe { TcpStream::from_raw_fd(socket) };
    check(sock_connect(socket, &Address(&address, 4), port))?;
    Ok(stream)
}
