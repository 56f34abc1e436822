//! Formats quantities for messages that people read.

/// Bytes for people: `1.2 MiB`.
pub fn rounded_bytes(count: u64) -> String {
    const SYMBOLS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut value = count as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit < SYMBOLS.len() - 1 {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{count} B") } else { format!("{value:.1} {}", SYMBOLS[unit]) }
}
