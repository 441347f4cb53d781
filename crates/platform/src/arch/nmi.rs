//! The chipset's reasons for a non-maskable interrupt (NMI_SC, port 61h).

const SERR: u8 = 1 << 7;
const IOCHK: u8 = 1 << 6;

/// Returns the hardware error for which the chipset has raised an NMI, if there is one.
#[cfg(target_os = "none")]
pub fn hardware_error() -> Option<&'static str> {
    const STATUS: u16 = 0x61;
    decode(super::port::read_u8(STATUS))
}

const fn decode(status: u8) -> Option<&'static str> {
    match status {
        // The machine has no such port.
        u8::MAX => None,
        _ if status & SERR != 0 => Some("system error (SERR#)"),
        _ if status & IOCHK != 0 => Some("I/O channel check (IOCHK#)"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_serr_and_iochk_are_errors() {
        assert!(decode(0xa0).unwrap().contains("SERR"));
        assert!(decode(0x50).unwrap().contains("IOCHK"));
        assert_eq!(decode(0x3f), None);
        assert_eq!(decode(0xff), None);
    }
}
