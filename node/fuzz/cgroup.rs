//! `cargo +nightly fuzz run cgroup fuzz/corpus/cgroup fuzz/seeds` from the directory node/, once the corpus
//! directory exists. An input has four sections with blank lines between them: the content of /proc/meminfo, of
//! /proc/self/mountinfo, of /proc/self/cgroup, and of every other file. The target opens no real file.
//! Invariant: no content makes the detection panic, or report more memory than the machine's RAM.
#![no_main]

use std::path::Path;

use node_base::platform::machine::memory;

const FILES: [&str; 3] = ["/proc/meminfo", "/proc/self/mountinfo", "/proc/self/cgroup"];

fn detected_bytes(sections: &[&str]) -> Option<u64> {
    let read = |file: &Path| {
        let section = FILES.iter().position(|name| file == Path::new(name)).unwrap_or(FILES.len());
        sections.get(section).copied().unwrap_or_default().to_owned()
    };
    memory(&read).map(|detected| detected.bytes)
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let text = String::from_utf8_lossy(input);
    let sections: Vec<&str> = text.splitn(FILES.len() + 1, "\n\n").collect();
    let detected = detected_bytes(&sections);
    if let Some(ram) = detected_bytes(&sections[..1]) {
        assert!(detected.is_some_and(|bytes| bytes <= ram));
    }
});
