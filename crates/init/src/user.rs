//! Looks up the container's user in the image's `/etc/passwd` and `/etc/group`.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result};
use rustix::process::{Gid, Uid};

const FILE_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone)]
pub struct UnixUser {
    pub uid: Uid,
    pub gid: Gid,
    pub groups: Vec<Gid>,
    pub home: String,
}

impl UnixUser {
    /// Resolves `USER[:GROUP]`. A number needs no entry, and a group replaces all of the user's own.
    pub fn look_up(text: &str) -> Result<Self> {
        let (user, group) = text.split_once(':').unwrap_or((text, ""));
        let user = if user.is_empty() { "0" } else { user };
        let (passwd, group_file) = (read("/etc/passwd")?, read("/etc/group")?);
        let [name, _, uid, gid, _, home] =
            find(&passwd, user).unwrap_or(["", "", user, "0", "", "/"]);
        let gid = match group {
            "" => gid,
            _ => find(&group_file, group).map_or(group, |[_, _, gid, ..]| gid),
        };
        let uid = id(uid).with_context(|| format!("the image has no user {user:?}"))?;
        let gid = id(gid).with_context(|| format!("the image has no group {gid:?}"))?;
        let supplementary = records(&group_file)
            .filter(|_| group.is_empty() && !name.is_empty())
            .filter(|[_, _, _, members, ..]| members.split(',').any(|it| it == name))
            .filter_map(|[_, _, other, ..]| id(other).filter(|&it| it != gid));
        Ok(Self {
            uid: Uid::from_raw(uid),
            gid: Gid::from_raw(gid),
            groups: supplementary.chain([gid]).map(Gid::from_raw).collect(),
            home: home.into(),
        })
    }
}

fn read(path: &str) -> Result<String> {
    let mut bytes = Vec::new();
    if Path::new(path).is_file() {
        File::open(path)?
            .take(FILE_BYTES_MAX)
            .read_to_end(&mut bytes)?;
    }
    Ok(String::from_utf8_lossy(&bytes).into())
}

fn records(file: &str) -> impl Iterator<Item = [&str; 6]> {
    let lines = file.lines().map(|line| line.split(':'));
    lines.map(|mut fields| std::array::from_fn(|_| fields.next().unwrap_or_default()))
}

fn find<'a>(file: &'a str, key: &str) -> Option<[&'a str; 6]> {
    let column = if id(key).is_some() { 2 } else { 0 };
    records(file).find(|record| record[column] == key)
}

fn id(text: &str) -> Option<u32> {
    text.parse().ok().filter(|&it| it != u32::MAX)
}
