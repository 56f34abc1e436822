//! Golden tests for stored and sent bytes, included in the unit tests of each crate that owns a format. Each value must
//! decode from its file under `golden/<format>` and encode to the same bytes.
//! A file never changes (`tests/tidy/golden.rs`): `REWRITE=1` writes the values that are in none of them to a new one.
#![allow(dead_code, unused_imports, unused_macros)] // Not every crate has enums in its own layouts.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::fs::{File, create_dir_all, read_to_string};
use std::io::Write;
use std::path::{Path, PathBuf};

const LINE_BYTES: usize = 32;

/// The values of one set: those in `<set>.hex`, `<set>.2.hex` and so on.
pub(crate) struct Golden {
    /// Directory and name of the set.
    set: PathBuf,
    stored: BTreeMap<String, Vec<u8>>,
    files: usize,
    seen: Vec<String>,
    /// New values, to be written to the next file.
    fresh: String,
}

/// Compares the values that `tell` names with the files of the set `<crate>/golden/<set>`.
///
/// # Panics
/// If a value is decoded or encoded differently from its file, or exists only in the code or only in the files.
pub(crate) fn check(crate_directory: &str, set: &str, tell: impl FnOnce(&mut Golden)) {
    let mut golden = Golden::open(Path::new(crate_directory).join("golden").join(set));
    tell(&mut golden);
    golden.finish();
}

impl Golden {
    fn open(set: PathBuf) -> Self {
        let mut golden = Golden { set, stored: BTreeMap::new(), files: 0, seen: Vec::new(), fresh: String::new() };
        while let Ok(text) = read_to_string(golden.file(golden.files + 1)) {
            golden.files += 1;
            let mut bytes = &mut Vec::new();
            for line in text.lines() {
                match line.strip_prefix("  ") {
                    Some(hex) => bytes.extend(bytes_of(hex)),
                    None => bytes = golden.stored.entry(line.to_owned()).or_default(),
                }
            }
        }
        golden
    }

    fn file(&self, number: usize) -> PathBuf {
        match number {
            1 => self.set.with_extension("hex"),
            more => self.set.with_extension(format!("{more}.hex")),
        }
    }

    /// Checks that `encode` produces the stored bytes and that `decode` reads `value` back from them.
    pub(crate) fn value<T: Debug + PartialEq, E: Display>(
        &mut self,
        name: &str,
        value: &T,
        encode: impl FnOnce(&T) -> Vec<u8>,
        decode: impl FnOnce(&[u8]) -> Result<T, E>,
    ) {
        let stored = self.bytes(name, &encode(value));
        match decode(&stored) {
            Ok(read) => assert_eq!(&read, value, "{name} is read as another value"),
            Err(error) => panic!("{name} cannot be read: {error}"),
        }
    }

    /// Compares `written` with the bytes stored under `name` and returns them. A new name is kept for the next file.
    pub(crate) fn bytes(&mut self, name: &str, written: &[u8]) -> Vec<u8> {
        assert!(!self.seen.iter().any(|seen| seen == name), "two values are called {name}");
        self.seen.push(name.to_owned());
        let text = lines_of(written);
        match self.stored.get(name) {
            Some(stored) => {
                assert_eq!(text, lines_of(stored), "{name} of {} is written in other bytes", self.set.display());
                stored.clone()
            }
            None => {
                self.fresh += &format!("{name}\n{text}");
                written.to_vec()
            }
        }
    }

    /// The bytes stored under `name`, for a value whose encoding may vary, such as the output of a compression library.
    pub(crate) fn read(&mut self, name: &str) -> Vec<u8> {
        self.seen.push(name.to_owned());
        self.stored[name].clone()
    }

    fn finish(self) {
        let missing: Vec<&String> = self.stored.keys().filter(|name| !self.seen.contains(name)).collect();
        assert!(missing.is_empty(), "no test reads {missing:?} of {}", self.set.display());
        if self.fresh.is_empty() {
            return;
        }
        let file = self.file(self.files + 1);
        assert!(std::env::var_os("REWRITE").is_some(), "{}: REWRITE=1 writes it:\n{}", file.display(), self.fresh);
        create_dir_all(file.parent().expect("a file in a folder")).expect("the folder is made");
        File::create_new(&file)
            .and_then(|mut file| file.write_all(self.fresh.as_bytes()))
            .expect("a new file is written");
    }
}

fn lines_of(bytes: &[u8]) -> String {
    let hex = |line: &[u8]| line.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    bytes.chunks(LINE_BYTES).map(|line| format!("  {}\n", hex(line))).collect()
}

fn bytes_of(hex: &str) -> impl Iterator<Item = u8> {
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("two digits a byte");
    (0..hex.len()).step_by(2).map(byte)
}

/// Calls `pin(golden, name, value)` for at least one value of each enum variant. A missing variant does not compile.
/// A renamed type or variant keeps its label in the files by `Name as Label`.
macro_rules! variants {
    ($golden:expr, $type:ident $(as $type_label:ident)? { $($variant:ident $(as $label:ident)?: $($value:expr),+;)+ }) => {
        let name = |value: &$type| match value {
            $($type::$variant { .. } => stringify!($variant),)+
        };
        let type_label = [$(stringify!($type_label),)? stringify!($type)][0];
        $(for (place, value) in [$($value),+].into_iter().enumerate() {
            assert_eq!(name(&value), stringify!($variant));
            let number = if place == 0 { String::new() } else { format!(" {}", place + 1) };
            let label = [$(stringify!($label),)? stringify!($variant)][0];
            pin($golden, &format!("{type_label}::{label}{number}"), &value);
        })+
    };
}
pub(crate) use variants;
