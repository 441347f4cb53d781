//! Consoles that need a boot image.

mod screen;
