// A web server in AssemblyScript. The node opens the port, and the program finds it as descriptor 3.
@external("wasi_snapshot_preview1", "sock_accept")
declare function accept(fd: i32, flags: i32, result: usize): i32;
@external("wasi_snapshot_preview1", "fd_read")
declare function read(fd: i32, pieces: usize, count: i32, result: usize): i32;
@external("wasi_snapshot_preview1", "fd_write")
declare function write(fd: i32, pieces: usize, count: i32, result: usize): i32;
@external("wasi_snapshot_preview1", "fd_close")
declare function close(fd: i32): i32;

function piece(buffer: ArrayBuffer): usize {
  const at = memory.data(8);
  store<usize>(at, changetype<usize>(buffer));
  store<i32>(at, buffer.byteLength, 4);
  return at;
}

export function _start(): void {
  const page = String.UTF8.encode("HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n<h1>hello from AssemblyScript</h1>\n");
  const request = new ArrayBuffer(8192);
  const result = memory.data(4);
  while (accept(3, 0, result) == 0) {
    const client = load<i32>(result);
    read(client, piece(request), 1, result);
    write(client, piece(page), 1, result);
    close(client);
  }
}
