//! The program in the Linux guest that provides the services.

mod services;

fn main() -> std::io::Result<()> {
    services::serve()?;
    println!("services run");
    loop {
        std::thread::park();
    }
}
