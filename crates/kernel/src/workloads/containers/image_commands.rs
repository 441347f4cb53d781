//! `containers images`: programs on the disk, by their names.

use super::Containers;
use super::images::{FOLDER, Image, ImageName, code_path_of, parse_name, path_of};
use super::loader::{CHECK, PROGRAM_BYTES_MAX};
use super::program::Program;
use crate::security::Security;
use crate::storage::commands::files;
use crate::subsystem::*;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, Hex, sha256};
use rayos_base::job::Order;
use rayos_base::report::{Report, Value};
use rayos_base::subject::Subject;
use rayos_base::time::Duration;
use rayos_fat::files::Act;
use rayos_policy::{Object, Verb};

/// A large program on a slow disk.
pub const LIMIT: Duration = Duration::from_secs(60);
/// Bytes of a digest that are shown; enough to tell programs apart.
pub const SHOWN_BYTES: usize = 6;
const SMALL_BYTES: usize = 64 << 10;
const IMAGE: Argument = required("IMAGE", Word::Text);
/// The number of the HTTP request that has brought a file.
pub const REQUEST: Argument = required(
    "REQUEST",
    Word::Number {
        least: 0,
        most: 1_000,
    },
);

pub const ROWS: Rows = &[more(
    "containers",
    actions! {
        "images" [] "list images", LOOK, look(list);
        "images remove" [IMAGE] "remove an image that no container uses", ADMINISTER_TO_FILE, change(remove);
        "images prune" [] "remove all images that no container uses", ADMINISTER_TO_FILE, change(prune);
        "receive" [IMAGE, REQUEST]
            "store a program that a client uploads as an image", ADMINISTER_TO_FILE, change(receive);
    },
)];

fn list(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let containers = around.get::<Containers>();
    let mut table = report.table("images", &["image", "digest", "size_bytes", "used_by"]);
    for image in containers.images.iter() {
        let digest = Hex(&image.digest[..SHOWN_BYTES]);
        let users: Vec<&str> = containers.users(image.digest).collect();
        table.row(cells! {
            image.name.as_str(), Value::Format(format_args!("{digest}")), image.size,
            users.join(" ").as_str()
        });
    }
    Ok(())
}

/// The name as it is kept.
pub fn name_of(word: &str) -> Result<ImageName, Failure> {
    parse_name(word).ok_or_else(|| {
        let word = shown(word);
        Failure::malformed(format_args!(
            "invalid image \"{word}\"; expected a name such as hello:1, of at most 64 letters, digits and -_./"
        ))
    })
}

pub fn remove(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let name = name_of(call.text(0).unwrap_or_default())?;
    let containers = around.get_mut::<Containers>();
    let image = containers.images.find(&name);
    let digest = image.ok_or(Containers::NO_IMAGE)?.digest;
    let has_other_name = |it: &Image| it.digest == digest && it.name != name;
    if let Some(user) = containers.users(digest).next()
        && !containers.images.iter().any(has_other_name)
    {
        return Err(Failure::new(format_args!(
            "{name} is used by the container {user}; remove that first"
        )));
    }
    Ok(removing(Vec::from([name])))
}

fn prune(_: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let containers = around.get::<Containers>();
    let is_unused = |image: &&Image| containers.users(image.digest).next().is_none();
    let unused = containers.images.iter().filter(is_unused);
    Ok(removing(unused.map(|image| image.name.clone()).collect()))
}

fn removing(names: Vec<ImageName>) -> Then {
    Then::wait(LIMIT, async move |mut cx| {
        remove_all(&mut cx, names).await;
        Ok(())
    })
}

pub async fn remove_all(cx: &mut Cx, names: Vec<ImageName>) {
    for name in names {
        let removed = cx.with(|around, _| {
            let containers = around.get_mut::<Containers>();
            containers.memory.is_changed = true;
            containers.images.remove(&name)
        });
        if let Some(image) = removed {
            sweep(cx, image.digest).await;
            cx.say(format_args!("removed {name}"));
        }
    }
    remembered(cx).await;
}

/// Removes a program's file if nobody needs it any more.
pub async fn sweep(cx: &mut Cx, digest: Digest) {
    let is_needed = cx.with(|around, _| {
        let containers = around.get::<Containers>();
        containers.images.contains(&digest) || containers.users(digest).next().is_some()
    });
    if !is_needed {
        // One that stays takes room and does no other harm.
        let _ = files::perform(cx, &path_of(&digest), Act::Remove).await;
        let _ = files::perform(cx, &code_path_of(&digest), Act::Remove).await;
    }
}

/// Until the disk has what was changed.
pub async fn remembered(cx: &mut Cx) {
    cx.until(|around| around.get::<Containers>().is_remembered(around))
        .await;
}

/// Reads a program, if there is memory to check it.
pub async fn read(cx: &mut Cx, path: &str) -> Result<Vec<u8>, Failure> {
    // Checking it takes some times its size, which is there for a small one in any case.
    let free = cx.with(|around, _| around.get::<Containers>().free_bytes(false));
    let most = PROGRAM_BYTES_MAX.min(free / 4).max(SMALL_BYTES);
    files::read_whole(cx, path, most).await
}

impl Containers {
    /// Would the gate allow `containers receive`? Nothing is counted or recorded.
    pub fn may_receive(around: &Around, subject: Subject) -> bool {
        let (policy, command) = (
            &around.get::<Security>().policy,
            Object::command("containers.receive"),
        );
        let held = around.handlers.grants().held(subject);
        ADMINISTER_TO_FILE.needs().without(held).is_empty()
            && policy
                .check(subject, Verb::Administer, &command)
                .is_allowed()
    }
}

fn receive(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let name = name_of(call.text(0).unwrap_or_default())?;
    let bytes = take_upload(call, around)
        .ok_or("no program came with the request; use curl -T FILE http://NODE/images/NAME")?;
    Ok(Then::wait(LIMIT, async move |mut cx| {
        let image = keep(&mut cx, name, bytes, None).await?;
        tell(&mut cx, &image).await;
        Ok(())
    }))
}

/// The file of the request that a command names second.
pub fn take_upload(call: &Call<'_>, around: &mut Around) -> Option<Vec<u8>> {
    let uploads = &mut around.get_mut::<Containers>().uploads;
    let request = call.number(1)? as usize;
    let index = uploads.iter().position(|it| it.0 == request)?;
    Some(uploads.swap_remove(index).1)
}

pub async fn tell(cx: &mut Cx, image: &Image) {
    remembered(cx).await;
    let digest = Hex(&image.digest);
    cx.say(format_args!("stored {} with sha256 {digest}", image.name));
}

/// Checks a program, and keeps it on the disk under a name.
pub async fn keep(
    cx: &mut Cx,
    name: ImageName,
    bytes: Vec<u8>,
    expected: Option<Digest>,
) -> Result<Image, Failure> {
    let size = bytes.len() as u64;
    let checked = cx.with(|around, _| {
        let budget_bytes = around.get::<Containers>().load_budget_bytes(around);
        // Long jobs run one at a time, so two checks never spend the same budget.
        around.start_job(Order::long(CHECK), move || -> Result<_, String> {
            let digest = sha256(&[&bytes]);
            if expected.is_some_and(|expected| expected != digest) {
                return Err("the program does not match its digest".into());
            }
            Program::check(&bytes, budget_bytes)?;
            Ok((digest, bytes))
        })
    })?;
    let checked = checked.await?;
    let (digest, bytes) = checked.map_err(|why| Failure::new(format_args!("{name}: {why}")))?;
    // It is there after the first time.
    let _ = files::perform(cx, FOLDER, Act::MakeDirectory).await;
    files::write_whole(cx, &path_of(&digest), &bytes).await?;
    let image = Image { name, digest, size };
    let replaced = cx.with(|around, _| {
        let containers = around.get_mut::<Containers>();
        containers.memory.is_changed = true;
        containers.images.set(image.clone())
    })?;
    if let Some(old) = replaced {
        sweep(cx, old).await;
    }
    Ok(image)
}
