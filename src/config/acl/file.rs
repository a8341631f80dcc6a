//! The ACL file (`aclfile`). It has one line per user and does not support quoting. Lines that
//! start with `#` are comments. Loading replaces all users, or none if any line is invalid.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use base::io::disk::{self, disk};
use base::text::{split_args, strerror};

use super::user::User;
use super::{Acl, DEFAULT_USER, RuleContext, RuleError, RulesError, UserId, has_blanks};
use crate::{Config, OPEN_BUS};

/// All errors in a file, worded as in Redis. Rules that may contain a password are not quoted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileErrors(pub String);

impl Acl {
    /// ACL LOAD: replaces all users with those in `aclfile`. If the file does not define the
    /// default user, that user gets all permissions and the password from `requirepass`. Returns
    /// the existing users whose permissions have changed.
    pub fn load(
        &mut self,
        config: &Config,
        context: RuleContext<'_>,
    ) -> Result<Vec<UserId>, FileErrors> {
        self.load_except(config, context, |_| false)
    }

    /// Like [`Acl::load`], but neither adds, changes nor deletes a user whose name `stays` accepts.
    pub fn load_except(
        &mut self,
        config: &Config,
        context: RuleContext<'_>,
        stays: impl Fn(&[u8]) -> bool,
    ) -> Result<Vec<UserId>, FileErrors> {
        let name = String::from_utf8_lossy(&config.aclfile);
        let text = disk().read(&config.path(&config.aclfile)).map_err(|error| {
            FileErrors(format!("Error loading ACLs, opening file '{name}': {}", strerror(&error)))
        })?;

        let mut users = parse(&text, &name, context)?;
        if !users.iter().any(|user| *user.name == *DEFAULT_USER) {
            let mut default = User::new_unrestricted(DEFAULT_USER);
            default.set_passwords(&config.accepted_passwords());
            users.push(default);
        }

        users.retain(|user| !stays(&user.name));
        let is_closed = |user: &User| *user.name == *DEFAULT_USER && !user.is_open();
        if context.forbids_password && users.iter().any(is_closed) {
            return Err(FileErrors(format!("{name}: {OPEN_BUS}")));
        }

        let names: BTreeSet<Box<[u8]>> = users.iter().map(|user| user.name.clone()).collect();
        let mut changed = Vec::new();
        // New users are added before old users are removed, so that no new user gets the ID of an
        // old one.
        for user in users {
            if let Some((id, known)) = self.by_name(&user.name)
                && !known.has_same_permissions(&user)
            {
                changed.push(id);
            }
            self.put(user);
        }

        let gone = self.ids.keys().filter(|name| !names.contains(*name) && !stays(name));
        for name in gone.cloned().collect::<Vec<_>>() {
            self.delete_user(&name);
        }
        Ok(changed)
    }

    /// The users that a restart or ACL LOAD could create. This reads the ACL file and the main
    /// configuration file again, because both may have changed since the start.
    pub fn names_in_files(&self, config: &Config) -> io::Result<Vec<Vec<u8>>> {
        let read = |path: &Path| match disk().read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            read => read,
        };

        let mut names = self.declared.clone();
        if !config.aclfile.is_empty() {
            for line in read(&config.path(&config.aclfile))?.split(|&byte| byte == b'\n') {
                if let [b"user", name, ..] = words_of(line)[..] {
                    names.push(name.to_vec());
                }
            }
        }

        // A pipe, such as /dev/stdin, must not be read again.
        if let Some(path) = &config.startup.config_file
            && disk().metadata(path).is_ok_and(|metadata| metadata.bytes > 0)
        {
            for words in read(path)?.split(|&byte| byte == b'\n').filter_map(split_args) {
                if let [directive, name, ..] = &words[..]
                    && directive.eq_ignore_ascii_case(b"user")
                {
                    names.push(name.clone());
                }
            }
        }
        Ok(names)
    }

    /// ACL SAVE: writes all users to a file.
    pub fn save(&self, path: &Path) -> io::Result<()> {
        let mut text = Vec::new();
        for user in self.iter() {
            text.extend_from_slice(user.line());
            text.push(b'\n');
        }
        disk::overwrite(path, &text)
    }
}

fn words_of(line: &[u8]) -> Vec<&[u8]> {
    line.trim_ascii().split(|&byte| byte == b' ').map(<[u8]>::trim_ascii).collect()
}

/// Parses all users of a file. It continues after an error, so that all errors are reported.
fn parse(text: &[u8], file: &str, context: RuleContext<'_>) -> Result<Vec<User>, FileErrors> {
    let mut users: Vec<User> = Vec::new();
    let mut errors = String::new();
    for (index, line) in text.split(|b| *b == b'\n').enumerate() {
        let line = line.trim_ascii();
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }

        let number = index + 1;
        let words = words_of(line);
        let [b"user", name, rules @ ..] = words.as_slice() else {
            errors += &format!(
                "{file}:{number} should start with user keyword followed by the username. "
            );
            continue;
        };

        let shown = String::from_utf8_lossy(name);
        if has_blanks(name) {
            errors +=
                &format!("'{file}:{number}: username '{shown}' contains invalid characters. ");
        } else if users.iter().any(|user| *user.name == **name) {
            errors += &format!("WARNING: Duplicate user '{shown}' found on line {number}. ");
        } else {
            let mut user = User::new(name, context.all_channels);
            errors += &apply(&mut user, rules, context, &format!("{file}:{number}"));
            users.push(user);
        }
    }

    if errors.is_empty() {
        return Ok(users);
    }
    errors += "WARNING: ACL errors detected, no change to the previously active ACL rules was \
               performed";
    Err(FileErrors(errors))
}

/// Applies the rules of a line. Returns the error text, which is empty on success.
fn apply(user: &mut User, rules: &[&[u8]], context: RuleContext<'_>, place: &str) -> String {
    match user.apply_all(rules, context) {
        Ok(()) => String::new(),
        Err(RulesError::OpenSelector(_)) => {
            format!("{place}: Unmatched parenthesis in selector definition.")
        }
        Err(RulesError::OpenBus) => format!("{place}: {OPEN_BUS}. "),
        Err(RulesError::Rule(rule, error @ RuleError::UnknownName)) => {
            let rule = String::from_utf8_lossy(&rule);
            format!("{place}: Error in applying operation '{rule}': {error}. ")
        }
        Err(RulesError::Rule(_, error)) => format!("{place}: {error}. "),
    }
}
