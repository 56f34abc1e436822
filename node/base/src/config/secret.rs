//! A secret as a setting. Never shown: not by `--print-config`, not in an error, not by `Debug`.

use std::fmt;
use std::sync::Arc;

use super::error::SettingError;
use super::units::{Raw, Setting};

/// A password, a token, or what the nodes of one cluster share; empty when there is none.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(Arc<str>);

impl Secret {
    /// The value of `cluster.secret_accepted` that accepts nodes without a secret.
    pub const NONE: &str = "none";
    /// A shorter secret can be guessed from one recorded handshake.
    pub const BYTES_MIN: usize = 16;

    pub fn new(text: &str) -> Self {
        Self(text.into())
    }

    pub fn text(&self) -> &str {
        &self.0
    }

    pub fn bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_empty() { "Secret(none)" } else { "Secret(...)" })
    }
}

impl Setting for Secret {
    fn from_raw(raw: &Raw) -> Result<Self, SettingError> {
        String::from_raw(raw).map(|text| Self::new(&text)).map_err(|_| SettingError::SecretIsList)
    }

    /// Always empty, so that what is printed may be shared.
    fn show(&self) -> String {
        "\"\"".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_never_shown() {
        let secret = Secret::read(&Raw::Text(" swordfish ".to_owned())).unwrap();
        assert_eq!(secret.bytes(), b"swordfish");
        assert!(!format!("{secret:?} {}", secret.show()).contains("sword"));
        let list = Secret::read(&Raw::List(vec!["swordfish".to_owned()])).unwrap_err();
        assert!(!list.contains("sword"));
    }
}
