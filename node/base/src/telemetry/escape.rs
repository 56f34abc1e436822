//! Text that is safe on a terminal. Clients choose names and bodies, and a terminal would obey the control characters
//! in them. The command line and the log both write such text through these functions.

/// For a name or a cell: line breaks and tabs are escaped too, so that the text cannot forge a row.
pub fn line(text: impl AsRef<[u8]>) -> String {
    escape(text.as_ref(), &[])
}

/// For a body or a whole message: line breaks and tabs stay.
pub fn lines(text: impl AsRef<[u8]>) -> String {
    escape(text.as_ref(), &['\n', '\t'])
}

/// The same JSON value, with `\u` escapes also for the characters that JSON allows and a terminal obeys.
pub fn json(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if character != '\n' && is_obeyed(character) {
            escaped += &format!("\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

fn escape(text: &[u8], kept: &[char]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        for character in chunk.valid().chars() {
            if !is_obeyed(character) || kept.contains(&character) {
                escaped.push(character);
            } else if character.is_ascii() {
                escaped.extend((character as u8).escape_ascii().map(char::from));
            } else {
                escaped.extend(character.escape_unicode());
            }
        }
        escaped.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    escaped
}

/// The C0 and C1 controls, Unicode's line and paragraph separators, and its embeddings, overrides and isolates of the
/// writing direction (UAX #9).
fn is_obeyed(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = "ü\x1b[2J\r\n\t\x7f\u{9b}\u{202e}\u{2066}\\";

    #[test]
    fn only_what_a_terminal_obeys_is_escaped() {
        assert_eq!(line(HOSTILE), r"ü\x1b[2J\r\n\t\x7f\u{9b}\u{202e}\u{2066}\");
        assert_eq!(lines(b"a\n\tb\r\x9b"), "a\n\tb\\r\\x9b");
        assert_eq!(lines(line(HOSTILE)), line(HOSTILE), "a table is escaped once more as a whole");
    }

    #[test]
    fn json_keeps_its_value() {
        let escaped = json(&serde_json::to_string_pretty(&[HOSTILE]).unwrap());
        assert_eq!(lines(&escaped), escaped);
        assert_eq!(serde_json::from_str::<[String; 1]>(&escaped).unwrap(), [HOSTILE]);
    }
}
