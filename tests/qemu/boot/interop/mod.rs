//! Boots from disk images.

mod bochs;
mod images;
mod kvm;
mod media;
mod release;
