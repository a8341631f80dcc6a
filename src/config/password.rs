//! `requirepass`: the password of the default user, kept as text for CONFIG GET. `acl` checks
//! passwords.

use base::text::repr;

use super::setting::{Before, Rewrite, Setting, SettingError};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Password {
    None,
    Plain(Vec<u8>),
}

impl Password {
    pub fn plain(&self) -> Option<&[u8]> {
        match self {
            Password::None => None,
            Password::Plain(password) => Some(password),
        }
    }
}

impl Setting for Password {
    type Rule = ();

    fn allowed_values(_: &()) -> String {
        "string".into()
    }

    fn parse(_: &(), args: &[&[u8]], _: Before<'_, Self>) -> Result<Self, SettingError> {
        Ok(match args {
            [password] if !password.is_empty() => Password::Plain(password.to_vec()),
            _ => Password::None,
        })
    }

    fn show(&self, _: &()) -> Vec<u8> {
        self.plain().unwrap_or_default().to_vec()
    }

    fn rewrite(&self, _: &(), _: &Self) -> Rewrite {
        self.plain().map_or(Rewrite::Remove, |password| Rewrite::line(repr(password), true))
    }
}
