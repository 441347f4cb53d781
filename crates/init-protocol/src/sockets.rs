//! The lines of Linux's `/proc/net/tcp` and `/proc/net/tcp6`.

use core::net::{IpAddr, SocketAddr};

const TCP_LISTEN: &str = "0A";

/// Returns the local address of the socket that `line` describes, if the socket is listening. An IPv4-mapped IPv6
/// address is returned as an IPv4 address.
pub fn listening_address(line: &str) -> Option<SocketAddr> {
    let field = |index| line.split_whitespace().nth(index);
    if field(3)? != TCP_LISTEN {
        return None;
    }
    let (digits, port) = field(1)?.split_once(':')?;
    // Linux prints an address as little-endian words of 32 bits.
    let address = if digits.len() == 8 {
        IpAddr::from(u32::from_str_radix(digits, 16).ok()?.to_le_bytes())
    } else {
        let mut bytes = u128::from_str_radix(digits, 16).ok()?.to_be_bytes();
        bytes.chunks_mut(4).for_each(<[u8]>::reverse);
        IpAddr::from(bytes).to_canonical()
    };
    Some(SocketAddr::new(
        address,
        u16::from_str_radix(port, 16).ok()?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_of_both_families_are_found() {
        for (local, address) in [
            ("0100007F:1538", "127.0.0.1:5432"),
            ("00000000000000000000000001000000:0050", "[::1]:80"),
            ("0000000000000000FFFF00000B00007F:0050", "127.0.0.11:80"),
        ] {
            let line = |state: &str| alloc::format!("   0: {local} 00000000:0000 {state} 0:0");
            assert_eq!(
                listening_address(&line("0A")),
                Some(address.parse().unwrap())
            );
            assert_eq!(listening_address(&line("01")), None);
        }
    }
}
