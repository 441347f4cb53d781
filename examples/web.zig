//! A web server. The node opens the port, and the program finds it as descriptor 3.
const std = @import("std");

const page = "HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n<h1>hello from Zig</h1>\n";

pub fn main() !void {
    var client: std.posix.fd_t = undefined;
    while (std.os.wasi.sock_accept(3, .{}, &client) == .SUCCESS) {
        defer std.posix.close(client);
        var request: [8192]u8 = undefined;
        _ = std.posix.read(client, &request) catch continue;
        _ = std.posix.write(client, page) catch continue;
    }
    return error.NoPort;
}
