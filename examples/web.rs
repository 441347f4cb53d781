//! A web page, for `--handler cgi`: the node speaks HTTP, and runs the program for each request.

fn main() {
    println!("Content-Type: text/html\n\n<h1>hello from Rust</h1>");
}
