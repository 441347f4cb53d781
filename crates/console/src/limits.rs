//! Capacities of the screen and the keyboard.

limits! {
    /// Maximum number of unread scan codes from the keyboard.
    KEYBOARD_SCANCODES_MAX = 256;
    /// Maximum number of text columns on the screen. Wider displays have a margin on the right.
    SCREEN_COLUMNS_MAX = 256;
    /// Maximum number of text rows on the screen. Taller displays have a margin at the bottom.
    SCREEN_ROWS_MAX = 128;
    /// Number of lines in the screen's scroll-back buffer.
    SCREEN_SCROLL_BACK_LINES = 400;
    /// Maximum number of bytes that the screen accepts in one write.
    SCREEN_WRITE_BYTES = 4096;
    /// Maximum number of unread bytes of keyboard input.
    KEYBOARD_INPUT_BYTES = 1024;
    /// Maximum number of parameters in an escape sequence. The longest sequence in use has 10.
    ESCAPE_NUMBERS_MAX = 16;
    /// Maximum length of a string in an escape sequence, such as a terminal title, in bytes.
    ESCAPE_STRING_MAX = 512;
    /// Maximum number of status polls while the keyboard controller starts. Each takes about 1 us.
    PS2_STATUS_READS_MAX = 1_000_000;
}
