//! Capacities of the screen and the keyboard.

limits! {
    /// Unread scan codes of the keyboard.
    KEYBOARD_SCANCODES_MAX = 256;
    /// Columns of the screen; wider displays keep a margin on the right.
    SCREEN_COLUMNS_MAX = 256;
    /// Rows of the screen; taller displays keep a margin at the bottom.
    SCREEN_ROWS_MAX = 128;
    /// Lines of the screen's scrollback buffer.
    SCREEN_SCROLL_BACK_LINES = 400;
    /// Bytes that the screen accepts in one call.
    SCREEN_WRITE_BYTES = 4096;
    /// Unread bytes typed on the keyboard.
    KEYBOARD_INPUT_BYTES = 1024;
    /// Parameters of an escape sequence; the longest in use has 10.
    ESCAPE_NUMBERS_MAX = 16;
    /// Bytes of a terminal title or similar string.
    ESCAPE_STRING_MAX = 512;
    /// Status reads while the keyboard controller starts, about a microsecond each.
    PS2_STATUS_READS_MAX = 1_000_000;
}
