//! The 2D commands of a virtio GPU (virtio 1.2, 5.7.6).

use crate::virtio::transport::{ProtocolError, invalid};
use rayos_console::screen::framebuffer::Rectangle;

/// The size of the longest command.
pub(crate) const COMMAND_BYTES_MAX: usize = 56;
const HEADER_BYTES: usize = 24;
const SCANOUTS: usize = 16;
const MODE_BYTES: usize = 24;
/// The size of the longest response: the display info.
pub(crate) const RESPONSE_BYTES_MAX: usize = HEADER_BYTES + SCANOUTS * MODE_BYTES;

const OK: u32 = 0x1100;
const OK_DISPLAY_INFO: u32 = 0x1101;
const OUT_OF_MEMORY: u32 = 0x1201;
/// The pixel format: B8G8R8X8.
const FORMAT: u32 = 2;
/// The largest plausible width and height.
const SIDE_MAX: u32 = 16_384;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum GpuCommand {
    DisplayInfo,
    Create {
        resource: u32,
        size: Size,
    },
    Attach {
        resource: u32,
        address: u64,
        bytes: u32,
    },
    Scanout {
        resource: u32,
        size: Size,
    },
    Transfer {
        resource: u32,
        part: Rectangle,
        offset: u64,
    },
    Flush {
        resource: u32,
        part: Rectangle,
    },
    Unref {
        resource: u32,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Size {
    pub width: u32,
    pub height: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum GpuResponse {
    Done,
    /// The size of the first display; `None` if it is off.
    Display(Option<Size>),
    NoMemory,
}

impl Size {
    pub(crate) const fn bytes(self) -> u64 {
        self.width as u64 * self.height as u64 * 4
    }
}

impl GpuCommand {
    /// Encodes the command; returns its length.
    pub(crate) fn emit(&self, bytes: &mut [u8; COMMAND_BYTES_MAX]) -> usize {
        let sides = |it: Rectangle| [it.x, it.y, it.width, it.height].map(|side| side as u32);
        let halves = |value: u64| [value as u32, (value >> 32) as u32];
        let (kind, body): (u32, &[&[u32]]) = match *self {
            Self::DisplayInfo => (0x0100, &[]),
            Self::Create { resource, size } => {
                (0x0101, &[&[resource, FORMAT, size.width, size.height]])
            }
            Self::Unref { resource } => (0x0102, &[&[resource, 0]]),
            Self::Scanout { resource, size } => {
                (0x0103, &[&[0, 0, size.width, size.height], &[0, resource]])
            }
            Self::Flush { resource, part } => (0x0104, &[&sides(part), &[resource, 0]]),
            Self::Transfer {
                resource,
                part,
                offset,
            } => (0x0105, &[&sides(part), &halves(offset), &[resource, 0]]),
            Self::Attach {
                resource,
                address,
                bytes,
            } => (0x0106, &[&[resource, 1], &halves(address), &[bytes, 0]]),
        };

        // No flags, no fence, no context.
        let header = [kind, 0, 0, 0, 0, 0];
        let mut length = 0;
        for word in header.iter().chain(body.iter().copied().flatten()) {
            bytes[length..length + 4].copy_from_slice(&word.to_le_bytes());
            length += 4;
        }
        length
    }

    /// The size of the response buffer.
    pub(crate) const fn response_bytes(&self) -> usize {
        match self {
            Self::DisplayInfo => RESPONSE_BYTES_MAX,
            _ => HEADER_BYTES,
        }
    }

    /// Parses the response; `bytes` is the part that the device says it has written.
    pub(crate) fn parse_response(&self, bytes: &[u8]) -> Result<GpuResponse, ProtocolError> {
        let word = |at: usize| match bytes.get(at..).and_then(|rest| rest.first_chunk()) {
            Some(word) => Ok::<_, ProtocolError>(u32::from_le_bytes(*word)),
            None => invalid("GPU answer length", bytes.len() as u64),
        };
        // The header must be complete.
        word(HEADER_BYTES - 4)?;
        match (word(0)?, self) {
            (OK, Self::DisplayInfo) => invalid("GPU answer", OK),
            (OK, _) => Ok(GpuResponse::Done),
            (OUT_OF_MEMORY, Self::Create { .. }) => Ok(GpuResponse::NoMemory),
            (OK_DISPLAY_INFO, Self::DisplayInfo) => {
                let size = Size {
                    width: word(HEADER_BYTES + 8)?,
                    height: word(HEADER_BYTES + 12)?,
                };
                if word(HEADER_BYTES + 16)? == 0 {
                    return Ok(GpuResponse::Display(None));
                }
                if !(1..=SIDE_MAX).contains(&size.width) {
                    return invalid("display width", size.width);
                }
                if !(1..=SIDE_MAX).contains(&size.height) {
                    return invalid("display height", size.height);
                }
                Ok(GpuResponse::Display(Some(size)))
            }
            (response, _) => invalid("GPU answer", response),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: Size = Size {
        width: 0x500,
        height: 0x320,
    };

    fn emitted(command: GpuCommand) -> std::vec::Vec<u8> {
        let mut bytes = [0xa5; COMMAND_BYTES_MAX];
        let length = command.emit(&mut bytes);
        bytes[..length].to_vec()
    }

    #[test]
    fn commands_are_encoded_as_specified() {
        let mut expected = std::vec![0; 40];
        expected[..2].copy_from_slice(&[0x01, 0x01]);
        expected[24..].copy_from_slice(&[7, 0, 0, 0, 2, 0, 0, 0, 0, 5, 0, 0, 0x20, 3, 0, 0]);
        let resource = 7;
        let size = SIZE;
        assert_eq!(emitted(GpuCommand::Create { resource, size }), expected);

        let part = Rectangle {
            x: 1,
            y: 2,
            width: 3,
            height: 4,
        };
        let transfer = emitted(GpuCommand::Transfer {
            resource,
            part,
            offset: 0x1_0000_0005,
        });
        assert_eq!(transfer.len(), 56);
        let tail = [
            1, 0, 0, 0, 2, 0, 0, 0, 3, 0, 0, 0, 4, 0, 0, 0, 5, 0, 0, 0, 1, 0, 0, 0, 7, 0, 0, 0, 0,
            0, 0, 0,
        ];
        assert_eq!(transfer[24..], tail);

        let lengths = [
            (GpuCommand::DisplayInfo, 24),
            (GpuCommand::Unref { resource }, 32),
            (GpuCommand::Flush { resource, part }, 48),
            (GpuCommand::Scanout { resource, size }, 48),
            (
                GpuCommand::Attach {
                    resource,
                    address: 1,
                    bytes: 2,
                },
                48,
            ),
        ];
        for (command, length) in lengths {
            assert_eq!(emitted(command).len(), length, "{command:?}");
        }
    }

    fn display(width: u32, height: u32, enabled: u32) -> std::vec::Vec<u8> {
        let mut bytes = std::vec![0; RESPONSE_BYTES_MAX];
        bytes[..4].copy_from_slice(&OK_DISPLAY_INFO.to_le_bytes());
        bytes[32..36].copy_from_slice(&width.to_le_bytes());
        bytes[36..40].copy_from_slice(&height.to_le_bytes());
        bytes[40..44].copy_from_slice(&enabled.to_le_bytes());
        bytes
    }

    #[test]
    fn rejects_invalid_responses() {
        let parse = |bytes: &[u8]| GpuCommand::DisplayInfo.parse_response(bytes);
        let size = GpuResponse::Display(Some(SIZE));
        assert_eq!(parse(&display(0x500, 0x320, 1)), Ok(size));
        assert_eq!(parse(&display(0, 0, 0)), Ok(GpuResponse::Display(None)));
        let field = |bytes: &[u8]| parse(bytes).unwrap_err().field_name();
        assert_eq!(field(&display(0, 5, 1)), "display width");
        assert_eq!(field(&display(5, 0, 1)), "display height");
        assert_eq!(field(&display(u32::MAX, 5, 1)), "display width");
        assert_eq!(field(&display(5, 5, 1)[..40]), "GPU answer length");
        assert_eq!(field(&[]), "GPU answer length");
        assert_eq!(field(&[0; 24]), "GPU answer");
        let flush = GpuCommand::Unref { resource: 1 };
        assert!(flush.parse_response(&display(5, 5, 1)).is_err());
        let mut full = [0; 24];
        full[..4].copy_from_slice(&OUT_OF_MEMORY.to_le_bytes());
        let create = GpuCommand::Create {
            resource: 1,
            size: SIZE,
        };
        assert_eq!(create.parse_response(&full), Ok(GpuResponse::NoMemory));
        assert!(flush.parse_response(&full).is_err());
    }
}
