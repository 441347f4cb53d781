//! Links the program as a flat file that looks like a Linux kernel.

fn main() {
    println!("cargo::rerun-if-changed=link.ld");
    let folder = std::env::var("CARGO_MANIFEST_DIR").unwrap_or_default();
    println!("cargo::rustc-link-arg=-T{folder}/link.ld");
    println!("cargo::rustc-link-arg=--oformat=binary");
}
