//! Rewrites an expression of RE2, which Kafka's coordinator compiles, for the `regex` crate.
//! RE2 has `\Q..\E`, and reads some punctuation literally that the crate rejects.
use std::str::Chars;

pub(super) fn translate(pattern: &str) -> String {
    let mut translated = String::new();
    let mut chars = pattern.chars();
    while let Some(next) = chars.next() {
        let rest = chars.as_str();
        match next {
            '\\' if rest.starts_with('Q') => {
                let (quoted, after) = rest[1..].split_once(r"\E").unwrap_or((&rest[1..], ""));
                translated += &regex::escape(quoted);
                chars = after.chars();
            }
            '\\' => translated += &escape(&mut chars),
            '[' => translated += &class(&mut chars),
            '{' if !is_repetition(rest) => translated += r"\{",
            other => translated.push(other),
        }
    }
    translated
}

/// Whether the text after a `{` is `n}`, `n,}` or `n,m}`.
fn is_repetition(rest: &str) -> bool {
    let length = rest.bytes().take_while(|byte| byte.is_ascii_digit() || *byte == b',').count();
    let counts = &rest[..length];
    rest[length..].starts_with('}') && !counts.is_empty() && !counts.starts_with(',') && counts.matches(',').count() < 2
}

/// Takes what follows a backslash, with the argument of `\pL`, `\p{Greek}` or `\x{41}`.
fn escape(chars: &mut Chars<'_>) -> String {
    let mut escape = String::from('\\');
    escape.extend(chars.next());
    if matches!(escape.as_str(), r"\p" | r"\P" | r"\x") && chars.as_str().starts_with('{') {
        escape.extend(chars.take_while(|next| *next != '}'));
        escape.push('}');
    } else if matches!(escape.as_str(), r"\p" | r"\P") {
        escape.extend(chars.next());
    }
    escape
}

/// Takes what follows the `[` of a class. RE2 has neither nested classes nor operations on sets, and a dash makes a
/// range only between two single characters.
fn class(chars: &mut Chars<'_>) -> String {
    let mut class = String::from('[');
    if chars.as_str().starts_with('^') {
        class.extend(chars.next());
    }

    let mut is_first = true;
    while let Some(low) = class_item(chars, std::mem::take(&mut is_first)) {
        class += &low;
        if low == "]" {
            break;
        }

        let is_set = [r"\d", r"\s", r"\w", r"\p", "[:"].iter().any(|set| low.to_ascii_lowercase().starts_with(set));
        if !is_set && chars.as_str().starts_with('-') && !chars.as_str().starts_with("-]") {
            class.extend(chars.next());
            class.extend(class_item(chars, false));
        }
    }
    class
}

/// Takes one character or named set of a class, or the `]` that ends it.
fn class_item(chars: &mut Chars<'_>, is_first: bool) -> Option<String> {
    let next = chars.next()?;
    Some(match next {
        '\\' => escape(chars),
        ']' if !is_first => "]".to_owned(),
        '[' if is_named_set(chars.as_str()) => {
            format!("[{}]", chars.take_while(|next| *next != ']').collect::<String>())
        }
        other => regex::escape(&other.to_string()),
    })
}

/// Whether the text after a `[` is like `:alpha:]`.
fn is_named_set(rest: &str) -> bool {
    let Some(name) = rest.strip_prefix(':') else { return false };
    name.trim_start_matches(|next: char| next.is_alphabetic() || next == '^').starts_with(":]")
}
