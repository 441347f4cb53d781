//! The command line, and the choice between a backup and a disk.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use clap::{Args, Parser, Subcommand};
use rayos_backup::KeyFile;

use crate::Result;
use crate::backup::{Backups, Location, S3Options};
use crate::disk::NodeDisk;
use crate::extraction::ImageFile;
use crate::output::{Output, at_path};

/// Bounds the files of keys and certificates, in case one names a disk by mistake.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Gets volumes out of a RayOS backup or of a node's disk. It never writes to either.
#[derive(Parser)]
#[command(name = "rayos-recover", version)]
struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// List the backups, and the volumes of a backup or a disk
    List(SourceOptions),
    /// Read and check all data of a backup, or all volumes of a disk
    Verify(SourceOptions),
    /// Write a volume to a new, sparse file
    Extract {
        #[command(flatten)]
        options: SourceOptions,
        /// A name that `list` shows; "ext4." may be left out
        volume: String,
        /// The file to create
        image: PathBuf,
    },
}

#[derive(Args)]
struct SourceOptions {
    /// http[s]://HOST/BUCKET/PREFIX or a directory with backups; or a node's whole disk, or its raw image
    source: PathBuf,

    /// A file with backup_key, access_key and secret_key, or with recovery-disk-key or disk-key; "-" is the standard
    /// input; may be repeated
    #[arg(long = "key", value_name = "FILE")]
    key_files: Vec<PathBuf>,

    /// The number of a backup [default: the newest; for extract, the newest that has the volume]
    #[arg(long, value_name = "N")]
    id: Option<u64>,

    /// Go on past damage, and say what is lost
    #[arg(long)]
    skip_damage: bool,

    /// The S3 region
    #[arg(long, default_value = "us-east-1")]
    region: String,

    /// Trust these authorities for HTTPS, besides Mozilla's
    #[arg(long, value_name = "PEM_FILE")]
    ca_file: Option<PathBuf>,
}

/// `words` begins with the program's name. A usage error or `--help` ends the process.
pub fn run(words: impl IntoIterator<Item = OsString>, output: &mut Output<'_>) -> Result {
    let action = &Arguments::parse_from(words).action;
    let (Action::List(options) | Action::Verify(options) | Action::Extract { options, .. }) =
        action;
    // Opening the source may take minutes.
    if let Action::Extract { image, .. } = action {
        ImageFile::check_names(image)?;
    }
    let key_files = options.key_files.iter().map(|it| read_file(it));
    let key_files: Vec<_> = key_files.collect::<Result<_>>()?;

    let source = &options.source;
    if source.to_string_lossy().contains("://") || source.is_dir() {
        let backups = open_backups(options, &key_files)?;
        match action {
            Action::List(_) => backups.list(output),
            Action::Verify(_) => backups.verify(output),
            Action::Extract { volume, image, .. } => backups.extract(volume, image, output),
        }
    } else {
        let mut disk = open_disk(options, &key_files, output)?;
        match action {
            Action::List(_) => disk.list(output),
            Action::Verify(_) => disk.verify(output),
            Action::Extract { volume, image, .. } => disk.extract(volume, image, output),
        }
    }
}

fn read_file(path: &Path) -> Result<Vec<u8>> {
    let file: Box<dyn Read> = if path == "-" {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path).map_err(at_path(path))?)
    };
    let mut bytes = Vec::new();
    let read = file.take(FILE_BYTES_MAX).read_to_end(&mut bytes);
    read.map_err(at_path(path))?;
    Ok(bytes)
}

fn open_backups(options: &SourceOptions, key_files: &[Vec<u8>]) -> Result<Backups> {
    let mut keys = KeyFile::default();
    for (path, file) in options.key_files.iter().zip(key_files) {
        keys.merge(file).map_err(|it| at_path(path)(it.text))?;
    }
    let key = keys.repository_key()?;

    let location = if options.source.is_dir() {
        Location::Directory(options.source.clone())
    } else {
        let s3 = S3Options {
            keys,
            region: options.region.clone(),
            roots_pem: options.ca_file.as_deref().map(read_file).transpose()?,
        };
        Location::bucket(&options.source.to_string_lossy(), s3)?
    };
    Backups::open(location, key, options.id, options.skip_damage)
}

fn open_disk(
    options: &SourceOptions,
    key_files: &[Vec<u8>],
    output: &mut Output<'_>,
) -> Result<NodeDisk> {
    let path = &options.source;
    // Opening a pipe would block.
    let kind = fs::metadata(path).map_err(at_path(path))?.file_type();
    if !kind.is_file() && !kind.is_block_device() {
        return Err(at_path(path)("not a directory, a disk or an image"));
    }
    if options.id.is_some() {
        return Err("--id chooses a backup, but the source is a disk".into());
    }

    let file = File::open(path).map_err(at_path(path))?;
    let keys = String::from_utf8_lossy_owned(key_files.join(&b'\n'));
    NodeDisk::open(Box::new(file), &keys, options.skip_damage, output)
}
