//! Writes a message as one deflate block with Huffman codes (RFC 1951, 3.2.7).
//!
//! An event is short, and half of it is hexadecimal. Deflate's fixed codes save nothing on that, and building codes for each event
//! would take longer than the rest. So a short message gets the best of a few prepared tables.
//!
//! A *repeat* is what RFC 1951 calls a length and distance pair, and a *literal* is a byte that is written as it is.
//!
//! The input is a list of [`Token`]s from `search.rs`. A symbol's *weight* is its
//! expected frequency. Lengths and distances are written as a *class*, which has a code, and *extra
//! bits*, which select a value within the class.

mod huffman;

use std::{ops::RangeInclusive, sync::LazyLock};

use self::huffman::{code_lengths, codes};

pub(crate) const REPEAT_MAX: usize = 258;

/// The number of symbols: the bytes, the end of the block, and the lengths of repeats.
const SYMBOLS: usize = 286;

const END_OF_BLOCK: usize = 256;

/// In bits, so that four codes fit into the 56 bits of one `BitWriter::put`.
const CODE_MAX: u8 = 14;

/// The code length of each distance class, the same in all tables. Long distances get the short codes, because most
/// repeats are from an earlier event.
const DISTANCE_LENGTHS: [u8; 30] = [
    7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4,
];

/// The order in which a header lists the code lengths of its own 19 symbols, as RFC 1951 fixes it.
const HEADER_ORDER: [usize; 19] = [16, 17, 18, 0, 8, 7, 9, 6, 10, 5, 11, 4, 12, 3, 13, 2, 14, 1, 15];

/// The weight of each byte of a class. A weight counts only relative to the other weights of its table, and 0 gives a
/// byte no code.
#[derive(Clone, Copy)]
struct ByteMix {
    hex: u32,
    lower: u32,
    upper: u32,
    non_ascii: u32,
}

/// One row for each prepared table.
///
/// The first four rows go from almost pure hexadecimal to mostly lower-case text. The fifth suits mixed case, as in
/// base64. The last three allow a growing share of bytes outside ASCII. Only the last table has a code for every byte,
/// so it can write any message.
#[rustfmt::skip]
const BYTE_MIXES: [ByteMix; 8] = [
    ByteMix { hex: 4000, lower: 8, upper: 8, non_ascii: 0 },
    ByteMix { hex: 1500, lower: 60, upper: 8, non_ascii: 0 },
    ByteMix { hex: 600, lower: 120, upper: 12, non_ascii: 0 },
    ByteMix { hex: 300, lower: 200, upper: 20, non_ascii: 0 },
    ByteMix { hex: 400, lower: 200, upper: 200, non_ascii: 0 },
    ByteMix { hex: 1200, lower: 60, upper: 8, non_ascii: 8 },
    ByteMix { hex: 500, lower: 150, upper: 15, non_ascii: 15 },
    ByteMix { hex: 500, lower: 30, upper: 15, non_ascii: 120 },
];

/// Bytes that are written as they are, and then a repeat of earlier ones.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Token {
    /// The number of literals before the repeat.
    pub(crate) literals: usize,
    /// From 3 to [`REPEAT_MAX`], or 0 in the last token.
    pub(crate) length: usize,
    /// How many bytes before the repeat its earlier copy begins.
    pub(crate) distance: usize,
}

/// Appends the compressed message to `out`, without the last four bytes of its flush (RFC 7692, 7.2.1). If the message
/// has at least `own_table_from` symbols, a table is built for it, and competes with the prepared ones.
pub(crate) fn write(message: &[u8], tokens: &[Token], own_table_from: usize, out: &mut Vec<u8>) {
    let prepared = &*PREPARED;
    if tokens.iter().map(|token| token.literals + 1).sum::<usize>() < own_table_from {
        return prepared.best(message, tokens).write(message, tokens, out);
    }

    let mut counts = [0; SYMBOLS];
    for (literals, token) in pieces(message, tokens) {
        for &byte in literals {
            counts[usize::from(byte)] += 1;
        }
        let (symbol, _) = token.symbol();
        counts[symbol] += 1;
    }

    let own = HuffmanTable::new(&counts);
    let best = prepared
        .tables
        .iter()
        .chain([&own])
        .min_by_key(|table| table.size(&counts));
    best.unwrap_or(&own).write(message, tokens, out);
}

/// Splits a message into the literals of each token.
fn pieces<'m>(mut message: &'m [u8], tokens: &'m [Token]) -> impl Iterator<Item = (&'m [u8], Token)> {
    tokens.iter().map(move |&token| {
        let (literals, rest) = message.split_at(token.literals);
        message = &rest[token.length..];
        (literals, token)
    })
}

impl Token {
    /// The symbol after the literals, and its extra bits.
    fn symbol(self) -> (usize, Code) {
        match self.length {
            0 => (END_OF_BLOCK, Code::NONE),
            REPEAT_MAX => (SYMBOLS - 1, Code::NONE),
            length => {
                // Lengths begin at 3, and have four classes for each power of two.
                let (class, extra) = class_and_extra_bits(length - 3, 2);
                (END_OF_BLOCK + 1 + class, extra)
            }
        }
    }
}

/// Splits a length or a distance into its class and its extra bits. Each power of two has `1 << precision` classes.
fn class_and_extra_bits(value: usize, precision: u32) -> (usize, Code) {
    let extra = (value | 1).ilog2().saturating_sub(precision);
    let class = ((extra as usize) << precision) + (value >> extra);
    (class, Code::new(value & ((1 << extra) - 1), extra))
}

/// Bits in the order in which they are written, the lowest first.
#[derive(Debug, Clone, Copy)]
struct Code {
    bits: u64,
    length: u32,
}

impl Code {
    const NONE: Self = Self::new(0, 0);

    const fn new(bits: usize, length: u32) -> Self {
        Self {
            bits: bits as u64,
            length,
        }
    }

    /// Appends another code.
    fn then(self, next: Self) -> Self {
        Self {
            bits: self.bits | next.bits << self.length,
            length: self.length + next.length,
        }
    }
}

/// Writes codes bit by bit.
struct BitWriter<'o> {
    /// The output, which must be eight bytes longer than what will be written.
    out: &'o mut [u8],
    written: usize,
    partial_byte: Code,
}

impl BitWriter<'_> {
    /// Writes at most 56 bits.
    fn put(&mut self, code: Code) {
        let Code { bits, length } = self.partial_byte.then(code);
        // Writing all eight bytes and keeping some needs no branch.
        self.out[self.written..][..8].copy_from_slice(&bits.to_le_bytes());
        self.written += length as usize / 8;
        self.partial_byte = Code {
            bits: bits >> (length & !7),
            length: length & 7,
        };
    }
}

/// The Huffman code of each symbol, and the block header that describes those codes.
struct HuffmanTable {
    codes: [Code; SYMBOLS],
    /// The header's whole bytes.
    header: Vec<u8>,
    header_partial_byte: Code,
}

impl HuffmanTable {
    /// Builds the codes for the symbols' weights, and the block's header.
    fn new(weights: &[u32; SYMBOLS]) -> Self {
        let lengths = code_lengths(weights, CODE_MAX);
        let listed = lengths
            .iter()
            .rposition(|length| *length > 0)
            .map_or(0, |last| last + 1);
        let encoded_lengths = run_length_encode(&[&lengths[..listed], &DISTANCE_LENGTHS].concat());

        // The header lists the lengths of the codes in run-length encoding, with Huffman codes of
        // its own.
        let mut counts = [0; HEADER_ORDER.len()];
        for (symbol, _) in &encoded_lengths {
            counts[*symbol] += 1;
        }
        // The lengths of those codes must fit into three bits.
        let header_codes = codes(&code_lengths(&counts, 7));
        let header_codes_listed = HEADER_ORDER
            .iter()
            .rposition(|symbol| counts[*symbol] > 0)
            .map_or(4, |last| last + 1);

        // The header lists at most 316 code lengths, at no more than 7 bits each. Two bytes for each of the 286 symbols
        // therefore leave ample room for its other fields and for `BitWriter`'s slack.
        let mut header = [0; 2 * SYMBOLS];
        // The first three bits, lowest first: 0 for a block that is not the last, and the type 2, for codes of its own.
        let mut writer = BitWriter {
            out: &mut header,
            written: 0,
            partial_byte: Code::new(0b100, 3),
        };

        // HLIT, HDIST and HCLEN: the number of code lengths in each of the three lists, less its minimum.
        writer.put(Code::new(listed - 257, 5));
        writer.put(Code::new(DISTANCE_LENGTHS.len() - 1, 5));
        writer.put(Code::new(header_codes_listed - 4, 4));
        for symbol in &HEADER_ORDER[..header_codes_listed] {
            writer.put(Code::new(header_codes[*symbol].length as usize, 3));
        }
        for (symbol, extra) in encoded_lengths {
            writer.put(header_codes[symbol].then(extra));
        }

        Self {
            codes: codes(&lengths),
            header_partial_byte: writer.partial_byte,
            header: writer.out[..writer.written].to_vec(),
        }
    }

    /// The length of a symbol's code. A symbol without a code costs `u16::MAX`, which rules out this table.
    fn cost(&self, symbol: usize) -> u16 {
        match self.codes[symbol].length {
            0 => u16::MAX,
            length => u16::try_from(length).unwrap_or(u16::MAX),
        }
    }

    /// The bits of a block with so many of each symbol, apart from those that are the same in all tables.
    fn size(&self, counts: &[u32; SYMBOLS]) -> u64 {
        let mut size = self.header.len() as u64 * 8;
        for (code, &count) in self.codes.iter().zip(counts) {
            if count > 0 && code.length == 0 {
                return u64::MAX;
            }
            size += u64::from(count) * u64::from(code.length);
        }
        size
    }

    /// Appends a block with this table's codes.
    fn write(&self, message: &[u8], tokens: &[Token], out: &mut Vec<u8>) {
        let distances = &PREPARED.distances;
        out.extend_from_slice(&self.header);
        let written = out.len();

        // A literal takes at most two bytes, and a repeat five. The last 16 bytes are for the flush and `BitWriter`'s
        // slack.
        out.resize(
            written + tokens.iter().map(|token| 2 * token.literals + 5).sum::<usize>() + 16,
            0,
        );
        let mut writer = BitWriter {
            out,
            written,
            partial_byte: self.header_partial_byte,
        };

        let of_all = |bytes: &[u8]| {
            bytes
                .iter()
                .fold(Code::NONE, |code, &byte| code.then(self.codes[usize::from(byte)]))
        };
        for (literals, token) in pieces(message, tokens) {
            let (fours, rest) = literals.as_chunks::<4>();
            for four in fours {
                writer.put(of_all(four));
            }
            writer.put(of_all(rest));
            let (symbol, extra) = token.symbol();
            let mut code = self.codes[symbol].then(extra);
            if token.length > 0 {
                // Distances begin at 1, and have two classes for each power of two.
                let (class, extra) = class_and_extra_bits(token.distance - 1, 1);
                code = code.then(distances[class]).then(extra);
            }
            writer.put(code);
        }

        // The flush is an empty stored block: three bits, and zeros up to a whole byte.
        writer.put(Code::new(0, 3 + 7));
        let end = writer.written;
        out.truncate(end);
    }
}

/// The prepared tables, one for each of [`BYTE_MIXES`].
struct PreparedTables {
    tables: [HuffmanTable; BYTE_MIXES.len()],
    /// The cost of each symbol in each table, so that one pass finds the size in all.
    costs: [[u16; BYTE_MIXES.len()]; SYMBOLS],
    distances: [Code; DISTANCE_LENGTHS.len()],
}

static PREPARED: LazyLock<PreparedTables> = LazyLock::new(|| {
    let tables = BYTE_MIXES.map(|mix| HuffmanTable::new(&weights(mix)));
    PreparedTables {
        costs: std::array::from_fn(|symbol| tables.each_ref().map(|table| table.cost(symbol))),
        tables,
        distances: codes(&DISTANCE_LENGTHS),
    }
});

impl PreparedTables {
    /// Returns the table that makes a message shortest.
    fn best(&self, message: &[u8], tokens: &[Token]) -> &HuffmanTable {
        let mut sizes = self
            .tables
            .each_ref()
            .map(|table| u16::try_from(table.header.len() * 8).unwrap_or(u16::MAX));
        let mut add = |symbol: usize| {
            for (size, cost) in sizes.iter_mut().zip(self.costs[symbol]) {
                *size = size.saturating_add(cost);
            }
        };
        for (literals, token) in pieces(message, tokens) {
            for &byte in literals {
                add(byte.into());
            }
            let (symbol, _) = token.symbol();
            add(symbol);
        }
        let best = (0..sizes.len()).min_by_key(|table| sizes[*table]);
        &self.tables[best.unwrap_or_default()]
    }
}

/// Expands a row of [`BYTE_MIXES`] into a weight for each symbol. Neighbours have the same weight, which keeps the header short.
fn weights(mix: ByteMix) -> [u32; SYMBOLS] {
    let ByteMix {
        hex,
        lower,
        upper,
        non_ascii,
    } = mix;
    let mut weights = [0; SYMBOLS];
    let text = lower.max(40);
    let ascii = |first: u8, last: u8| usize::from(first)..=usize::from(last);
    let mut set = |symbols: RangeInclusive<usize>, weight: u32| weights[symbols].fill(weight);
    // Later ranges override earlier ones. Only the last row of `BYTE_MIXES` has `non_ascii > 15`.
    set(0x00..=0x7F, u32::from(non_ascii > 15));
    set(ascii(b' ', b'~'), 6);
    set(ascii(b' ', b'"'), text);
    set(ascii(b',', b'/'), text / 2);
    set(ascii(b'0', b'9'), hex);
    set(ascii(b'A', b'Z'), upper);
    set(ascii(b'a', b'f'), hex + lower);
    set(ascii(b'g', b'z'), lower);
    // UTF-8's continuation bytes, and its lead bytes.
    set(0x80..=0xBF, non_ascii);
    set(0xC0..=0xFF, non_ascii / 4);
    set(END_OF_BLOCK..=SYMBOLS - 1, text / 2);
    weights
}

/// Encodes code lengths as the header lists them. Returns each of the header's symbols with its extra bits.
fn run_length_encode(lengths: &[u8]) -> Vec<(usize, Code)> {
    let mut symbols = Vec::with_capacity(128);
    for equal_lengths in lengths.chunk_by(|one, next| one == next) {
        let length = usize::from(equal_lengths[0]);
        let mut listed = 0;
        while listed < equal_lengths.len() {
            // Symbol 18 stands for 11 to 138 zeros, 17 for 3 to 10 zeros, and 16 for 3 to 6 repeats of the previous
            // length.
            let (count, symbol, extra) = match equal_lengths.len() - listed {
                left @ 11.. if length == 0 => (left.min(138), 18, Code::new(left.min(138) - 11, 7)),
                left @ 3.. if length == 0 => (left, 17, Code::new(left - 3, 3)),
                left @ 3.. if listed > 0 => (left.min(6), 16, Code::new(left.min(6) - 3, 2)),
                _ => (1, length, Code::NONE),
            };
            symbols.push((symbol, extra));
            listed += count;
        }
    }
    symbols
}
