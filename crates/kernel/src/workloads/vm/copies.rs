//! `vm clone`, `snapshot` and `restore`: copies of a running machine.

use super::Guests;
use super::claim::{Claim, LONG, change_volumes, next_tick, transfer, with_guests};
use super::commands::name_in;
use super::machine::{DAMAGED, Parts};
use super::records::{EMPTY_PAGE, Outline, PAGES_A_TICK, RECORD_BYTES_MAX, Record, Records};
use super::settings::{Settings, parse_name};
use super::volumes::{self, CHUNK_BYTES, Transfer, WRITE};
use crate::storage::commands::files::is_ready;
use crate::subsystem::{Around, Call, Cx, Then};
use alloc::format;
use rayos_base::digest::{Digest, Hasher};
use rayos_base::failure::Failure;
use rayos_base::report::Report;
use rayos_base::subject::Subject;
use rayos_base::time::Duration;
use rayos_platform::memory::guest::{GuestMemory, PAGE_BYTES};
use rayos_volumes::{Change, Kind, Name, VolumeOperation};

/// The number of a snapshot's last record if the next chunk has the SHA-256 of those before; old ones have none.
const HAS_DIGEST: u32 = 1;

/// The snapshot of a machine's disk that belongs to a copy of the machine.
fn disk_snapshot(of: &str) -> Result<Name, Failure> {
    let name = Name::format(format_args!("{of}-disk"));
    if name.is_cut() {
        Err("the name is too long".into())
    } else {
        Ok(name)
    }
}

pub fn clone(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let (claim, begun) = (Claim::new(around, name_in(call))?, around.now());
    let name = parse_name(call.text(1).unwrap_or_default())?;
    let mut settings = Settings {
        name: name.clone(),
        is_scheduled: false,
        ..claim.settings.clone()
    };
    settings.choose_hardware(around.seed());
    settings.set(&format!("parent={}", claim.settings.name));
    for word in &call.arguments[2..] {
        let may_differ = ["mac=", "net=", "zone=", "parent="]
            .iter()
            .any(|key| word.starts_with(key));
        settings
            .set(word)
            .filter(|()| may_differ)
            .ok_or("a clone takes only valid mac=, net=, zone= and parent=")?;
    }
    around.get_mut::<Guests>().check_new(&settings)?;
    Ok(Then::wait(LONG, async move |mut cx| {
        let saved = claim.stop(&mut cx).await?;
        let memory = claim
            .with(&mut cx, |_, board, _| board.memory.fork())
            .await??;
        let mut parts = cx.with(|around, _| Parts::new(around, &settings, memory))?;
        parts.restore(&saved)?;
        if !settings.volume.is_empty() {
            let (volume, snapshot) = (Name::cut_from(&settings.volume), disk_snapshot(&name)?);
            change_volumes(
                &mut cx,
                Change::Snapshot {
                    volume,
                    name: snapshot.clone(),
                },
            )
            .await?;
            let cloned = change_volumes(
                &mut cx,
                Change::Clone {
                    snapshot: snapshot.clone(),
                    name: name.clone(),
                },
            )
            .await;
            with_guests(&mut cx, |guests, around| {
                guests
                    .desk
                    .change(around, Change::Delete { name: snapshot })
            });
            cloned?;
            settings.set(&format!("disk={name}"));
        }
        let took = with_guests(&mut cx, |guests, around| {
            guests.start_clone(around, settings, parts, claim.digest)?;
            Ok::<_, Failure>(around.now().since(begun))
        })?;
        cx.say(format_args!(
            "cloned {} to {name} in {took}",
            claim.settings.name
        ));
        Ok(())
    }))
}

impl Guests {
    /// If it cannot run, neither it nor its new volume stays.
    fn start_clone(
        &mut self,
        around: &mut Around,
        settings: Settings,
        parts: Parts,
        digest: Digest,
    ) -> Result<(), Failure> {
        let (name, has_disk) = (settings.name.clone(), !settings.volume.is_empty());
        let started = self.add(around.now(), settings).and_then(|()| {
            let on = self.switch_on(around, &name, parts, (Subject::KERNEL, digest));
            on.map(drop).inspect_err(|_| self.remove(&name))
        });
        if started.is_err() && has_disk {
            self.desk.change(around, Change::Delete { name });
        }
        started
    }
}

pub fn snapshot(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let claim = Claim::new(around, name_in(call))?;
    let name = parse_name(call.text(1).unwrap_or_default())?;
    Ok(Then::wait(LONG, async move |mut cx| {
        // Only what is written takes room in the pool.
        let bytes = (claim.settings.memory_bytes / 64 * 65 + RECORD_BYTES_MAX + CHUNK_BYTES)
            .next_multiple_of(CHUNK_BYTES) as u64;
        change_volumes(
            &mut cx,
            Change::Create {
                name: name.clone(),
                kind: Kind::Block,
                bytes,
            },
        )
        .await?;
        if let Err(failure) = save(&mut cx, &claim, &name).await {
            return change_volumes(&mut cx, Change::Delete { name })
                .await
                .and(Err(failure));
        }
        cx.say(format_args!(
            "saved {} to volume {name}",
            claim.settings.name
        ));
        Ok(())
    }))
}

async fn save(cx: &mut Cx, claim: &Claim, name: &str) -> Result<(), Failure> {
    let volume = cx.with(|around, _| volumes::find(around, name))?;
    let saved = claim.stop(cx).await?;
    let mut records = Records::beginning_with(&Outline {
        words: claim.settings.words.clone(),
        ..Outline::default()
    });
    let (mut written, mut hasher) = (0, Hasher::default());
    let mut write = async |cx: &mut Cx, records: &mut Records| {
        while records.bytes.len() >= CHUNK_BYTES {
            transfer(cx, Transfer::chunk(volume, WRITE, written), &records.bytes).await?;
            hasher.update(records.bytes.drain(..CHUNK_BYTES).as_slice());
            written += 1;
        }
        next_tick(cx, Duration::ZERO).await
    };
    for numbers in claim
        .with(cx, |_, board, _| board.memory.used())
        .await?
        .chunks(PAGES_A_TICK)
    {
        claim
            .with(cx, |_, board, _| {
                let mut page = *EMPTY_PAGE;
                for number in numbers {
                    board
                        .memory
                        .read(u64::from(*number) * PAGE_BYTES as u64, &mut page);
                    records.put_page(*number, &page, Some(EMPTY_PAGE));
                }
            })
            .await?;
        write(cx, &mut records).await?;
    }
    records.put(Record::State, HAS_DIGEST, &saved);
    records
        .bytes
        .resize(records.bytes.len().next_multiple_of(CHUNK_BYTES), 0);
    write(cx, &mut records).await?;
    let mut last = hasher.finish().to_vec();
    last.resize(CHUNK_BYTES, 0);
    transfer(cx, Transfer::chunk(volume, WRITE, written), &last).await?;
    transfer(cx, Transfer::flush(volume.0), &[]).await?;
    if !claim.settings.volume.is_empty() {
        change_volumes(
            cx,
            Change::Snapshot {
                volume: Name::cut_from(&claim.settings.volume),
                name: disk_snapshot(name)?,
            },
        )
        .await?;
    }
    Ok(())
}

pub fn restore(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let guest = around.get::<Guests>().get(name_in(call))?;
    guest.check_off()?;
    let (settings, by, name) = (
        guest.settings.clone(),
        call.subject,
        parse_name(call.text(1).unwrap_or_default())?,
    );
    Ok(Then::wait(LONG, async move |mut cx| {
        cx.until(is_ready).await;
        let (parts, digest) = load(&mut cx, &settings, &name).await?;
        // The guest's caches fit only the disk of that moment.
        if with_guests(&mut cx, |guests, around| {
            guests.free_disk(around, &settings)
        })?
        .is_some()
        {
            change_volumes(
                &mut cx,
                Change::Restore {
                    volume: Name::cut_from(&settings.volume),
                    snapshot: disk_snapshot(&name)?,
                },
            )
            .await?;
        }
        with_guests(&mut cx, |guests, around| {
            guests
                .switch_on(around, &settings.name, parts, (by, digest))
                .map(drop)
        })?;
        cx.say(format_args!(
            "restored {} from volume {name}",
            settings.name
        ));
        Ok(())
    }))
}

async fn load(cx: &mut Cx, settings: &Settings, name: &str) -> Result<(Parts, Digest), Failure> {
    const NO_SNAPSHOT: &str = "the volume holds no complete snapshot of a machine";
    let volume = cx.with(|around, _| volumes::find(around, name))?;
    let (mut records, mut hasher, mut parts) =
        (Records::default(), Hasher::default(), None::<Parts>);
    let read = |index| Transfer::chunk(volume, VolumeOperation::Read, index);
    for index in 0..volume.1.div_ceil(volumes::CHUNK_BLOCKS) {
        let chunk = transfer(cx, read(index), &[]).await?;
        hasher.update(chunk.bytes());
        records.add(chunk.bytes());
        while let Some((kind, number, bytes)) = records.take().map_err(|_| NO_SNAPSHOT)? {
            match (kind, &mut parts) {
                (Record::Outline, None) => {
                    let saved = Settings::parse(name, &Outline::parse(number, bytes)?.words)?;
                    if (saved.memory_bytes, &saved.volume)
                        != (settings.memory_bytes, &settings.volume)
                    {
                        return Err("the machine was saved with another mem= or disk=".into());
                    }
                    let memory = GuestMemory::new(settings.memory_bytes)?;
                    parts = Some(cx.with(|around, _| Parts::new(around, settings, memory))?);
                }
                (Record::Memory, Some(parts)) => parts
                    .board
                    .memory
                    .write(number.into(), bytes)
                    .ok_or(DAMAGED)?,
                (Record::State, parts) => {
                    let mut parts = parts.take().ok_or(NO_SNAPSHOT)?;
                    let digest = hasher.finish();
                    if number == HAS_DIGEST
                        && !transfer(cx, read(index + 1), &[])
                            .await?
                            .bytes()
                            .starts_with(&digest)
                    {
                        return Err(DAMAGED.into());
                    }
                    parts.restore(bytes)?;
                    return Ok((parts, digest));
                }
                _ => return Err(NO_SNAPSHOT.into()),
            }
        }
    }
    Err(NO_SNAPSHOT.into())
}
