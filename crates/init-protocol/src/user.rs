//! Looks up a user in the image's `/etc/passwd` and `/etc/group`.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnixUser {
    pub uid: u32,
    pub gid: u32,
    pub groups: Vec<u32>,
    pub home: String,
}

impl UnixUser {
    /// Resolves `USER[:GROUP]`. A numeric ID needs no entry in the files. If `GROUP` is given, it replaces all of the
    /// user's own groups.
    ///
    /// The ID `u32::MAX` is refused, because it would tell Linux to leave the ID unchanged.
    pub fn look_up(text: &str, passwd: &str, group_file: &str) -> Result<Self, String> {
        let (user, group) = text.split_once(':').unwrap_or((text, ""));
        let user = if user.is_empty() { "0" } else { user };
        let [name, _, uid, gid, _, home] =
            find(passwd, user).unwrap_or(["", "", user, "0", "", "/"]);
        let gid = match group {
            "" => gid,
            _ => find(group_file, group).map_or(group, |[_, _, gid, ..]| gid),
        };
        let uid = id(uid).ok_or_else(|| format!("the image has no user {user:?}"))?;
        let gid = id(gid).ok_or_else(|| format!("the image has no group {gid:?}"))?;
        let supplementary = records(group_file)
            .filter(|_| group.is_empty() && !name.is_empty())
            .filter(|[_, _, _, members, ..]| members.split(',').any(|it| it == name))
            .filter_map(|[_, _, other, ..]| id(other).filter(|&it| it != gid));
        Ok(Self {
            uid,
            gid,
            groups: supplementary.chain([gid]).collect(),
            home: home.into(),
        })
    }

    /// Adds a supplementary group, by name or number. A number needs no entry in `group_file`.
    pub fn add_group(&mut self, group: &str, group_file: &str) -> Result<(), String> {
        let gid = find(group_file, group).map_or(group, |[_, _, gid, ..]| gid);
        let gid = id(gid).ok_or_else(|| format!("the image has no group {group:?}"))?;
        if !self.groups.contains(&gid) {
            self.groups.push(gid);
        }
        Ok(())
    }
}

fn records(file: &str) -> impl Iterator<Item = [&str; 6]> {
    let lines = file.lines().map(|line| line.split(':'));
    lines.map(|mut fields| core::array::from_fn(|_| fields.next().unwrap_or_default()))
}

fn find<'a>(file: &'a str, key: &str) -> Option<[&'a str; 6]> {
    let column = if id(key).is_some() { 2 } else { 0 };
    records(file).find(|record| record[column] == key)
}

fn id(text: &str) -> Option<u32> {
    text.parse().ok().filter(|&it| it != u32::MAX)
}
