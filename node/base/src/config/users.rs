//! The users and their passwords. Passwords are never shown: not by `--print-config`, in an error, or by `Debug`.

use std::fmt;
use std::sync::Arc;

use subtle::ConstantTimeEq;

use super::Secret;
use super::error::SettingError;
use super::units::{Raw, Setting};

/// Name and password of the default user, who exists only if no user is configured, and only on loopback.
const GUEST: &str = "guest";

/// Users by name; none named: `guest` with the password `guest`, from loopback only.
#[derive(Clone, Debug, Default)]
pub struct Users(Arc<[User]>);

#[derive(Clone)]
struct User {
    name: String,
    password: Secret,
}

impl Users {
    /// Whether no user is configured, so that only `guest` exists.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn has(&self, name: &str) -> bool {
        if self.is_empty() { name == GUEST } else { self.0.iter().any(|user| user.name == name) }
    }

    /// The names and passwords that are configured.
    pub fn named(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|user| (user.name.as_str(), user.password.text()))
    }

    /// Whether both have the same users with the same passwords, in any order.
    pub fn is_same(&self, other: &Self) -> bool {
        self.0.len() == other.0.len()
            && self.0.iter().all(|user| other.admits(user.name.as_bytes(), user.password.bytes(), false))
    }

    /// Whether the name and password are valid. The time taken does not reveal how much of a password is right.
    pub fn admits(&self, name: &[u8], password: &[u8], is_loopback: bool) -> bool {
        if self.is_empty() {
            return is_loopback && name == GUEST.as_bytes() && is_equal(password, GUEST.as_bytes());
        }
        self.0.iter().any(|user| user.name.as_bytes() == name && is_equal(user.password.bytes(), password))
    }
}

fn is_equal(left: &[u8], right: &[u8]) -> bool {
    left.ct_eq(right).into()
}

impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl Setting for User {
    fn from_raw(raw: &Raw) -> Result<Self, SettingError> {
        let text = String::from_raw(raw)?;
        let (name, password) = text.split_once(':').ok_or(SettingError::MalformedUser)?;
        if name.is_empty() || password.is_empty() {
            return Err(SettingError::EmptyCredentials);
        }
        Ok(Self { name: name.to_owned(), password: Secret::new(password) })
    }

    fn show(&self) -> String {
        String::new()
    }
}

impl Setting for Users {
    fn from_raw(raw: &Raw) -> Result<Self, SettingError> {
        Vec::from_raw(raw).map(|users: Vec<User>| Self(users.into()))
    }

    /// Always empty, so that what is printed may be shared.
    fn show(&self) -> String {
        "[]".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guest_is_a_user_of_this_machine_until_another_is_named() {
        let users = Users::default();
        assert!(users.admits(b"guest", b"guest", true));
        assert!(!users.admits(b"guest", b"guest", false));
        assert!(!users.admits(b"guest", b"gues", true));
        let users = Users::read(&Raw::Text("ann:a:b,bob:secret".to_owned())).unwrap();
        assert!(users.admits(b"ann", b"a:b", false) && users.admits(b"bob", b"secret", true));
        assert!(!users.admits(b"guest", b"guest", true));
        assert!(!users.admits(b"ann", b"secret", true));
    }

    #[test]
    fn passwords_are_never_shown() {
        let users = Users::read(&Raw::List(vec!["ann:hunter2".to_owned()])).unwrap();
        assert!(!format!("{users:?} {}", users.show()).contains("hunter2"));
        let error = Users::read(&Raw::Text("hunter2".to_owned())).unwrap_err();
        assert!(!error.contains("hunter2"), "{error}");
    }
}
