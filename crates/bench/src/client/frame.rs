//! The layout of a WebSocket frame (RFC 6455, section 5.2).

/// The first byte of a message in one frame.
pub(crate) const MESSAGE_FRAME: u8 = FIN | TEXT;
/// The first byte of a compressed message in one frame (RFC 7692).
pub(crate) const COMPRESSED_FRAME: u8 = FIN | COMPRESSED | TEXT;
/// The bit that marks the last frame of a message.
pub(super) const FIN: u8 = 0x80;
/// The bit RSV1.
const COMPRESSED: u8 = 0x40;
// The opcodes of frames.
pub(super) const CONTINUATION: u8 = 0x0;
pub(super) const TEXT: u8 = 0x1;
pub(super) const CLOSE: u8 = 0x8;
pub(super) const PING: u8 = 0x9;
pub(super) const PONG: u8 = 0xA;

pub(super) struct FrameHeader {
    pub(super) opcode: u8,
    pub(super) is_final: bool,
    pub(super) is_compressed: bool,
    pub(super) is_masked: bool,
    pub(super) length: usize,
    pub(super) payload_length: usize,
}

impl FrameHeader {
    /// Reads the header at the start of `bytes`. Returns `None` if it is incomplete.
    pub(super) fn parse(bytes: &[u8]) -> anyhow::Result<Option<Self>> {
        let Some((&[first, second], rest)) = bytes.split_first_chunk::<2>() else {
            return Ok(None);
        };

        // The payload's length has 7, 16 or 64 bits.
        let (length, payload_length) = match second & 0x7F {
            0x7E => match rest.first_chunk() {
                Some(bytes) => (4, usize::from(u16::from_be_bytes(*bytes))),
                None => return Ok(None),
            },
            0x7F => match rest.first_chunk() {
                Some(bytes) => (10, usize::try_from(u64::from_be_bytes(*bytes))?),
                None => return Ok(None),
            },
            short => (2, usize::from(short)),
        };
        Ok(Some(Self {
            opcode: first & 0x0F,
            is_final: first & FIN != 0,
            is_compressed: first & COMPRESSED != 0,
            is_masked: second & 0x80 != 0,
            length,
            payload_length,
        }))
    }
}

/// Appends a frame with this first byte.
pub(crate) fn write_frame(out: &mut Vec<u8>, first: u8, parts: &[&[u8]]) {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    out.push(first);
    // 0x80 marks the frame as masked, as a client's must be. 0x7E and 0x7F announce a length of 16 or 64 bits.
    match (u8::try_from(length), u16::try_from(length)) {
        (Ok(short @ ..126), _) => out.push(0x80 | short),
        (_, Ok(medium)) => {
            out.push(0x80 | 0x7E);
            out.extend(medium.to_be_bytes());
        }
        _ => {
            out.push(0x80 | 0x7F);
            out.extend((length as u64).to_be_bytes());
        }
    }
    // A masking key of zeros leaves the payload unchanged.
    out.extend([0; 4]);
    for part in parts {
        out.extend_from_slice(part);
    }
}
