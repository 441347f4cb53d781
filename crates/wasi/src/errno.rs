//! Error numbers of WASI preview 1, as programs see them.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[repr(u16)]
pub enum Errno {
    Access = 2,
    Again = 6,
    BadDescriptor = 8,
    ConnectionRefused = 14,
    Exists = 20,
    Fault = 21,
    FileTooBig = 22,
    IllegalBytes = 25,
    InProgress = 26,
    Invalid = 28,
    Io = 29,
    IsDirectory = 31,
    Loop = 32,
    TooManyOpen = 33,
    NameTooLong = 37,
    NetworkUnreachable = 40,
    NoEntry = 44,
    NoSpace = 51,
    NotDirectory = 54,
    NotEmpty = 55,
    NotSocket = 57,
    NotSupported = 58,
    NotPermitted = 63,
    BrokenPipe = 64,
    NotSeekable = 70,
    CrossDevice = 75,
}
