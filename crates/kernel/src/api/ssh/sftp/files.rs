//! The exchange partition for SFTP.

use crate::storage::Storage;
use crate::storage::commands::files::{is_ready, wish};
use crate::subsystem::Cx;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::file_sink::{FileId, FileSink};
use rayos_base::oneshot::{Answer, question};
use rayos_fat::FatError;
use rayos_fat::files::{Act, Files, listing};
use rayos_ssh::sftp::{Attributes, Name};

/// A listing begins anew when any directory changes meanwhile.
const LISTING_TRIES: usize = 8;
/// Memory that must be left while a listing grows: what the names of one more piece take.
const PIECE_NAMES_BYTES: usize = 512 * 1024;

/// An operation on a file; it is given up when this is dropped.
pub struct Work {
    id: FileId,
    rung: Answer<()>,
}

fn with_files<R>(cx: &mut Cx, work: impl FnOnce(&mut Files) -> R) -> R {
    cx.with(|around, _| work(&mut around.get_mut::<Storage>().files))
}

impl Work {
    /// Waits until it has something to say.
    pub async fn start(cx: &mut Cx, path: &str, act: Act) -> Result<Self, Failure> {
        let wish = wish(path, act)?;
        cx.until(|around| is_ready(around) && around.get::<Storage>().files.has_room())
            .await;
        let (bell, mut rung) = question();
        let id = with_files(cx, |files| files.start(wish, Some(bell)))?;
        rung.next().await?;
        Ok(Self { id, rung })
    }

    /// The next bytes; `None` behind the last.
    pub async fn read(&mut self, cx: &mut Cx) -> Result<Option<Vec<u8>>, Failure> {
        loop {
            match with_files(cx, |files| files.read(self.id)).transpose()? {
                Some(piece) if piece.is_empty() => self.rung.next().await?,
                piece => return Ok(piece),
            }
        }
    }

    pub async fn write(&mut self, cx: &mut Cx, mut bytes: &[u8]) -> Result<(), Failure> {
        loop {
            with_files(cx, |files| files.outcome(self.id)).transpose()?;
            bytes = &bytes[with_files(cx, |files| files.take(self.id, bytes))..];
            if bytes.is_empty() {
                return Ok(());
            }
            self.rung.next().await?;
        }
    }

    /// Waits until the change is safe on the disk.
    pub async fn finish(&mut self, cx: &mut Cx) -> Result<(), Failure> {
        with_files(cx, |files| files.end(self.id));
        while with_files(cx, |files| files.outcome(self.id))
            .transpose()?
            .is_none()
        {
            self.rung.next().await?;
        }
        Ok(())
    }
}

pub async fn stat(cx: &mut Cx, path: &str) -> Result<Attributes, Failure> {
    let is_a_file = |failure: &Failure| failure.text == FatError::NotADirectory.to_string();
    match list(cx, &format!("{path}/"), 1).await {
        Ok(_) => Ok(Attributes::default()),
        Err(failure) if is_a_file(&failure) => {
            let file = list(cx, path, 1).await?.pop().ok_or(FatError::NotFound)?;
            Ok(file.attributes)
        }
        Err(failure) => Err(failure),
    }
}

/// The entries of a directory, or the file itself; it stops once it has `enough`.
pub async fn list(cx: &mut Cx, path: &str, enough: usize) -> Result<Vec<Name>, Failure> {
    for _ in 1..LISTING_TRIES {
        match list_once(cx, path, enough).await {
            Err(failure) if failure.text == Files::CHANGED => {}
            listed => return listed,
        }
    }
    list_once(cx, path, enough).await
}

async fn list_once(cx: &mut Cx, path: &str, enough: usize) -> Result<Vec<Name>, Failure> {
    let (mut work, mut names) = (Work::start(cx, path, Act::List).await?, Vec::new());
    while names.len() < enough
        && let Some(piece) = work.read(cx).await?
    {
        let needed = PIECE_NAMES_BYTES + 2 * size_of_val(&names[..]);
        if cx.with(|around, _| around.spare_bytes()) < needed {
            return Err("not enough memory to list the directory".into());
        }
        names.extend(listing::rows(&piece).take(enough).map(|row| Name {
            name: row.name.into(),
            attributes: Attributes {
                size_bytes: (!row.is_directory).then_some(row.size.into()),
                modified_unix_secs: row.stamp.time().and_then(|it| it.as_secs().try_into().ok()),
            },
        }));
    }
    Ok(names)
}
