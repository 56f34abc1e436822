//! Estimates the memory that a JSON text takes once it is parsed, before it is: `{"":0},` becomes 700 bytes.

/// The limit of a request.
pub const REQUEST_BYTES_MAX: usize = 16 << 20;
/// The limit of a definitions document, which fits the most bindings, exchanges and queues that a cluster takes.
pub const DEFINITIONS_BYTES_MAX: usize = 192 << 20;

/// A value with its key, or with its share of an array's spare capacity.
const VALUE_BYTES: usize = 64;
/// The first node of an object's tree.
const OBJECT_BYTES: usize = 640;

#[derive(Debug, thiserror::Error)]
#[error("the JSON body has too many objects and values: split it into several requests")]
pub struct TooManyValues;

/// Rejects a text whose objects and values, apart from the bytes of their strings, need more than `bytes_max`.
pub fn check(text: &[u8], bytes_max: usize) -> Result<(), TooManyValues> {
    let mut bytes = 0;
    let mut is_in_string = false;
    let mut rest = text.iter();
    while let Some(byte) = rest.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => rest = rest.as_slice().get(1..).unwrap_or_default().iter(),
            _ if is_in_string => {}
            b'{' if rest.as_slice().first() != Some(&b'}') => bytes += OBJECT_BYTES,
            b'[' => bytes += 2 * VALUE_BYTES,
            b',' => bytes += VALUE_BYTES,
            _ => {}
        }
        if bytes > bytes_max {
            return Err(TooManyValues);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use model::limits::{BINDINGS_MAX, EXCHANGES_MAX, TOPICS_MAX};

    use super::*;

    #[test]
    fn only_the_signs_outside_strings_count() {
        assert!(check(br#""{,[\",,,\\""#, 0).is_ok());
        assert!(check(br#""\\","#, 0).is_err());
    }

    #[test]
    fn the_export_of_a_full_cluster_fits() {
        let row = r#"{"source":"s","vhost":"/","destination":"d","destination_type":"queue","routing_key":"k","arguments":{}},"#;
        assert!(check(row.as_bytes(), DEFINITIONS_BYTES_MAX / (BINDINGS_MAX + EXCHANGES_MAX + TOPICS_MAX)).is_ok());
    }
}
