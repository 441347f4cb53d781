//! A web page for `--handler cgi`.
//!
//! The node handles HTTP, and runs this program once for each request.

fn main() {
    println!("Content-Type: text/html\n\n<h1>hello from Rust</h1>");
}
