//! Subjects: words between dots. In a pattern, the word `*` stands for one word, and a last word `>` for one or more.
//! Apply reads and matches subjects, so these results never change.

use crate::limits::{SUBJECT_BYTES_MAX, SUBJECT_WORDS_MAX};

pub const ONE: &str = "*";
pub const REST: &str = ">";

/// Whether the text is a subject or a pattern.
pub fn is_valid(text: &str) -> bool {
    let mut words = 0;
    let mut has_ended = false;
    for word in text.as_bytes().split(|byte| *byte == b'.') {
        if has_ended || word.is_empty() || word.iter().any(|byte| *byte <= b' ') {
            return false;
        }
        has_ended = word == REST.as_bytes();
        words += 1;
    }
    words <= SUBJECT_WORDS_MAX
}

/// Whether the text can be one word of a subject, and the name of a file.
pub fn is_name(text: &str) -> bool {
    let is_illegal = |letter: char| letter.is_whitespace() || letter.is_control() || ".*>/\\".contains(letter);
    (1..=255).contains(&text.len()) && !text.contains(is_illegal)
}

/// The subject that a record's key or routing key stands for, if any.
pub fn of_key(key: &[u8]) -> Option<&str> {
    str::from_utf8(key).ok().filter(|text| text.len() <= SUBJECT_BYTES_MAX && is_valid(text))
}

pub fn has_wildcard(pattern: &str) -> bool {
    pattern.split('.').any(|word| word == ONE || word == REST)
}

pub fn matches(pattern: &str, subject: &str) -> bool {
    let mut words = subject.split('.');
    for wanted in pattern.split('.') {
        match words.next() {
            Some(_) if wanted == REST => return true,
            Some(word) if wanted == ONE || wanted == word => {}
            _ => return false,
        }
    }
    words.next().is_none()
}

/// Whether some subject matches both patterns.
pub fn overlap(one: &str, other: &str) -> bool {
    let mut ones = one.split('.');
    let mut others = other.split('.');
    loop {
        match (ones.next(), others.next()) {
            (None, None) | (Some(REST), Some(_)) | (Some(_), Some(REST)) => return true,
            (Some(one), Some(other)) if one == other || one == ONE || other == ONE => {}
            _ => return false,
        }
    }
}

/// The key with which a topic exchange matches the same subjects. The pattern must not have the word `#`.
pub fn binding_key(pattern: &str) -> String {
    match pattern.strip_suffix(REST) {
        Some(before) if before.is_empty() || before.ends_with('.') => format!("{before}*.#"),
        _ => pattern.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_subject_has_words_without_blanks_and_only_its_last_can_be_the_rest() {
        for valid in ["a", "a.*.b", ">", "a.>", "a>.b*", "#", "ä.$"] {
            assert!(is_valid(valid), "{valid}");
        }
        for invalid in ["", ".", "a.", ".a", "a..b", "a b", "a\r", ">.a", &["a"; 65].join(".")] {
            assert!(!is_valid(invalid), "{invalid}");
        }
        assert_eq!([">", "a.>", "a>", "*.b"].map(binding_key), ["*.#", "a.*.#", "a>", "*.b"]);
        assert_eq!(["a.>", "a.*", "*"].map(|pattern| matches(pattern, "a")), [false, false, true]);
    }

    proptest! {
        #![proptest_config(crate::testing::config())]

        #[test]
        fn patterns_overlap_exactly_if_a_subject_matches_both(
            one in r"([ab*]\.){0,2}[ab*>]",
            other in r"([ab*]\.){0,2}[ab*>]",
        ) {
            let subjects = "a b a.a a.b b.a b.b a.a.a a.a.b a.b.a a.b.b b.a.a b.a.b b.b.a b.b.b";
            let is_shared = subjects.split(' ').any(|subject| matches(&one, subject) && matches(&other, subject));
            prop_assert_eq!(overlap(&one, &other), is_shared);
        }
    }
}
