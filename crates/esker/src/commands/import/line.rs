//! Reads one line of the input, up to a limit.

use std::io::{self, BufRead, Read as _};

/// The result of [`read_line`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Line {
    /// A line was appended, without its line end.
    Whole,
    /// A line was too long and was skipped.
    TooLong,
    /// The input has ended.
    End,
}

/// Appends the next line to `into` if it has at most `bound` bytes.
pub(super) fn read_line(input: &mut impl BufRead, bound: usize, into: &mut Vec<u8>) -> io::Result<Line> {
    let start = into.len();
    let read = input.take(bound as u64 + 1).read_until(b'\n', into)?;
    if into.last() == Some(&b'\n') && read > 0 {
        into.pop();
        return Ok(Line::Whole);
    }
    match read {
        0 => Ok(Line::End),
        _ if read <= bound => Ok(Line::Whole),
        _ => {
            into.truncate(start);
            input.skip_until(b'\n')?;
            Ok(Line::TooLong)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;

    use super::{Line, read_line};

    #[test]
    fn a_line_that_is_too_long_is_skipped() {
        let mut input = BufReader::with_capacity(3, &b"one\n\nfour5\n12345\nlast"[..]);
        let mut next = || {
            let mut line = b">".to_vec();
            let found = read_line(&mut input, 5, &mut line).unwrap();
            (found, String::from_utf8(line).unwrap())
        };
        assert_eq!(next(), (Line::Whole, ">one".into()));
        assert_eq!(next(), (Line::Whole, ">".into()));
        assert_eq!(next(), (Line::Whole, ">four5".into()));
        assert_eq!(next(), (Line::Whole, ">12345".into()));
        assert_eq!(next(), (Line::Whole, ">last".into()));
        assert_eq!(next(), (Line::End, ">".into()));
        let mut input = &b"123456\nnext\n"[..];
        let mut line = Vec::new();
        assert_eq!(read_line(&mut input, 5, &mut line).unwrap(), Line::TooLong);
        assert_eq!(read_line(&mut input, 5, &mut line).unwrap(), Line::Whole);
        assert_eq!(line, b"next");
    }
}
