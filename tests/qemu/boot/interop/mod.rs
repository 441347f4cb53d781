//! Boots from disk images.

mod bochs;
mod images;
mod pvh_disk;
