//! Text as editors and shells save it: UTF-8 or UTF-16, with or without a byte order mark.
//! Never guesses a code page and never replaces a character: what is not Unicode is rejected with its line.

use std::borrow::Cow;

/// Why bytes are not text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    /// Most often a code page.
    #[error("line {line} is not UTF-8 (byte 0x{byte:02X}; is it Latin-1 or Windows-1252?): save the text as UTF-8")]
    NotUtf8 {
        /// Counted from 1.
        line: usize,
        /// The first byte that does not fit.
        byte: u8,
    },
    /// An odd number of bytes, or an unpaired surrogate.
    #[error("the text begins as UTF-16, but line {line} has an incomplete character: save the text as UTF-8")]
    BrokenUtf16 {
        /// Counted from 1.
        line: usize,
    },
    /// Known by its byte order mark.
    #[error("the text is UTF-32: save it as UTF-8")]
    Utf32,
}

/// Decodes a whole file. Line ends stay as they are.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, TextError> {
    let (utf16, body) = detect(bytes)?;
    if let Some(mut decoder) = utf16 {
        let text = decoder.push(body)?;
        return decoder.finish().map(|()| Cow::Owned(text));
    }
    str::from_utf8(body).map(Cow::Borrowed).map_err(|error| {
        let (valid, rest) = body.split_at(error.valid_up_to());
        TextError::NotUtf8 { line: valid.split(|byte| *byte == b'\n').count(), byte: rest[0] }
    })
}

/// Looks at the start of a text. Gives a decoder if the text is UTF-16, and the bytes behind the byte order mark.
pub fn detect(start: &[u8]) -> Result<(Option<Utf16>, &[u8]), TextError> {
    let little = Utf16::new(u16::from_le_bytes);
    let big = Utf16::new(u16::from_be_bytes);
    Ok(match start {
        [0xFF, 0xFE, 0, 0, ..] | [0, 0, 0xFE, 0xFF, ..] => return Err(TextError::Utf32),
        [0xEF, 0xBB, 0xBF, body @ ..] => (None, body),
        [0xFF, 0xFE, body @ ..] => (Some(little), body),
        [0xFE, 0xFF, body @ ..] => (Some(big), body),
        _ => ([little, big].into_iter().find(|decoder| decoder.sees_ascii(start)), start),
    })
}

/// Decodes UTF-16 that arrives in pieces, cut anywhere.
#[derive(Debug)]
pub struct Utf16 {
    unit: fn([u8; 2]) -> u16,
    /// The start of a character whose rest is in the next piece.
    pending: Vec<u8>,
    line: usize,
}

impl Utf16 {
    fn new(unit: fn([u8; 2]) -> u16) -> Self {
        Self { unit, pending: Vec::new(), line: 1 }
    }

    /// Without a mark, UTF-16 shows by its first characters: ASCII, each beside a zero byte.
    fn sees_ascii(&self, start: &[u8]) -> bool {
        let is_ascii = |pair: &[u8; 2]| matches!((self.unit)(*pair), 0x09 | 0x0A | 0x0D | 0x20..=0x7E);
        start.len() >= 4 && start.as_chunks().0.iter().take(8).all(is_ascii)
    }

    /// The characters that `piece` completes.
    pub fn push(&mut self, piece: &[u8]) -> Result<String, TextError> {
        self.pending.extend_from_slice(piece);
        let mut units: Vec<u16> = self.pending.as_chunks().0.iter().copied().map(self.unit).collect();
        let high_surrogates = 0xD800..0xDC00;
        units.pop_if(|last| high_surrogates.contains(last));
        self.pending.drain(..units.len() * 2);
        let mut text = String::with_capacity(units.len());
        for character in char::decode_utf16(units) {
            let character = character.map_err(|_| TextError::BrokenUtf16 { line: self.line })?;
            self.line += usize::from(character == '\n');
            text.push(character);
        }
        Ok(text)
    }

    /// Fails if the text ends within a character.
    pub fn finish(&self) -> Result<(), TextError> {
        if self.pending.is_empty() { Ok(()) } else { Err(TextError::BrokenUtf16 { line: self.line }) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "greeting = \"größe \u{10A} 🚢\"\r\nnext\n";

    #[test]
    fn every_unicode_form_gives_the_same_text() {
        for saved in [TEXT.to_owned(), format!("\u{FEFF}{TEXT}")] {
            assert_eq!(decode(saved.as_bytes()).as_deref(), Ok(TEXT));
            for order in [u16::to_le_bytes, u16::to_be_bytes] {
                let bytes: Vec<u8> = saved.encode_utf16().flat_map(order).collect();
                assert_eq!(decode(&bytes).as_deref(), Ok(TEXT));
                let (decoder, body) = detect(&bytes).unwrap();
                let mut decoder = decoder.unwrap();
                let byte_by_byte: String = body.chunks(1).map(|piece| decoder.push(piece).unwrap()).collect();
                assert_eq!(byte_by_byte, TEXT);
            }
        }
    }

    #[test]
    fn other_bytes_are_rejected_with_their_line() {
        assert_eq!(decode(b"a\ngr\xF6\xDFe"), Err(TextError::NotUtf8 { line: 2, byte: 0xF6 }));
        assert_eq!(decode(b"\xFF\xFEa\0\n\0b"), Err(TextError::BrokenUtf16 { line: 2 }));
        assert_eq!(decode(b"\xFF\xFE\x01\xDCa\0"), Err(TextError::BrokenUtf16 { line: 1 }));
        assert_eq!(decode(b"\xFF\xFE\0\0a\0\0\0"), Err(TextError::Utf32));
    }
}
