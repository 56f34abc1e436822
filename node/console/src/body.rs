//! The body of a record as indented JSON or as a hex dump. Both are text, which the page escapes.

use std::fmt::Write;

use serde::de::IgnoredAny;

/// Indentation multiplies deeply nested JSON, which stays as it is beyond this size.
const INDENTED_BYTES_MAX: usize = 256 << 10;
const HEX_LINE_BYTES: usize = 16;

/// Whether a body reads as text. `is_cut` allows for half a character at its end.
pub fn is_text(bytes: &[u8], is_cut: bool) -> bool {
    let is_utf8 = std::str::from_utf8(bytes).err().is_none_or(|error| is_cut && error.error_len().is_none());
    is_utf8 && !bytes.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace())
}

/// Indents an object or an array. Only white space changes: a parsed value would lose the order of its keys, and the
/// last digits of its numbers.
pub fn json(bytes: &[u8]) -> Option<String> {
    let text = std::str::from_utf8(bytes).ok().filter(|text| text.trim_start().starts_with(['{', '[']))?;
    serde_json::from_str::<IgnoredAny>(text).ok()?;

    let mut indented = String::new();
    let mut depth = 0;
    let mut is_in_string = false;
    let mut is_escaped = false;
    for letter in text.chars() {
        if is_in_string {
            is_in_string = is_escaped || letter != '"';
            is_escaped = !is_escaped && letter == '\\';
            indented.push(letter);
            continue;
        }
        if letter.is_ascii_whitespace() {
            continue;
        }

        let has_opened = indented.ends_with(['{', '[']);
        let closes = matches!(letter, '}' | ']');
        depth += usize::from(has_opened);
        depth -= usize::from(closes);
        if has_opened != closes || indented.ends_with(',') {
            indented.push('\n');
            indented += &"  ".repeat(depth);
        }
        indented.push(letter);
        if letter == ':' {
            indented.push(' ');
        }
        is_in_string = letter == '"';

        if indented.len() > INDENTED_BYTES_MAX {
            return None;
        }
    }
    Some(indented)
}

/// Lines of position, bytes and letters.
pub fn hex(bytes: &[u8]) -> String {
    let mut dump = String::new();
    for (line, bytes) in bytes.chunks(HEX_LINE_BYTES).enumerate() {
        let digits: Vec<_> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let letter = |byte: &u8| if matches!(byte, b' '..=b'~') { char::from(*byte) } else { '.' };
        let letters: String = bytes.iter().map(letter).collect();
        let _infallible = writeln!(dump, "{:04x}  {:47}  {letters}", line * HEX_LINE_BYTES, digits.join(" "));
    }
    dump
}
