//! The shell's line editor, parser, pager and report renderer.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

pub mod filter;
pub mod history;
pub mod keys;
mod lexer;
pub mod line;
pub mod pager;
pub mod parse;
mod parse_error;
pub mod render;
pub mod select;
pub mod text_editor;
