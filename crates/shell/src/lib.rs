//! The shell's line editor, parser, pager and report renderer.
//!
//! [`line::LineEditor`] turns terminal input into lines, and [`parse::ParsedLine`] splits a line into commands and
//! filters. [`render::ReportRenderer`] renders a command's report as text or JSON, and [`pager::Pager`] pages it.
//! [`text_editor::TextEditor`] edits small files. None of them does I/O: the caller passes bytes in and out.
//!
//! # Example
//!
//! ```
//! use rayos_shell::parse::{ParsedLine, TokenBuffer};
//!
//! let mut tokens = TokenBuffer::default();
//! let line = ParsedLine::parse("cat 'my notes' | match disk; mem", &mut tokens).unwrap();
//! let commands: Vec<_> = line.commands().collect();
//! assert_eq!(commands[0].words, ["cat", "my notes"]);
//! assert_eq!(commands[0].filters.len(), 1);
//! assert_eq!(commands[1].words, ["mem"]);
//! ```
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
pub mod limits;
pub mod line;
pub mod pager;
pub mod parse;
pub mod plain_text;
pub mod render;
pub mod text_editor;
