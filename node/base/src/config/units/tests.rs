//! Durations and sizes: the usual forms, the ambiguous ones, and whatever is printed.

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;

#[test]
fn durations_are_read_or_rejected() {
    for form in "5400000ms|5400 s|90m|090  min|1h30m|1h 30m|1.5H|1 hour, 30 minutes|PT90M".split('|') {
        assert_eq!(parse_duration(form), Ok(Duration::from_secs(5_400)), "{form}");
    }
    for form in ["14d", "14D", "2w", "2 weeks", "P14D"] {
        assert_eq!(parse_duration(form), Ok(Duration::from_secs(14 * 86_400)), "{form}");
    }
    assert_eq!(parse_duration("18446744073709551615ms"), Ok(Duration::from_millis(u64::MAX)));
    assert_eq!(parse_duration("99999999d"), Ok(Duration::from_secs(99_999_999 * 86_400)));
    for form in ["", "5", "-5s", "5s ago", "1M", "1mo", "1y", "P1M", "1,500s", "01:30:00", "10us", "5MB"] {
        assert!(parse_duration(form).is_err(), "{form}");
    }
}

#[test]
fn sizes_are_read_or_rejected() {
    for (form, bytes) in [("7", 7), ("10MB", 10_000_000), ("10 m", 10 << 20), ("1.5Gi", 3 << 29), ("2 TiB", 2 << 40)] {
        assert_eq!(form.parse(), Ok(ByteSize(bytes)), "{form}");
    }
    for form in ["", "MB", ".", "1.5", "1.500 MB", "1,5 GB", "1..5k", "-1", "5s", "99999999999 TB"] {
        assert!(form.parse::<ByteSize>().is_err(), "{form}");
    }
}

#[test]
fn what_is_printed_is_read_back() {
    let mut rng = StdRng::seed_from_u64(1);
    for _ in 0..500 {
        for factor in [0, 1, 1_000, 60_000, 1 << 20, 3_600_000, 86_400_000] {
            let number = rng.random_range(0..1_000_000) * factor;
            let duration = Duration::from_millis(number);
            assert_eq!(parse_duration(&show_duration(duration)), Ok(duration));
            assert_eq!(parse_duration(&duration_in_words(duration)), Ok(duration));
            assert_eq!(ByteSize(number).to_string().parse(), Ok(ByteSize(number)));
        }
    }
}
