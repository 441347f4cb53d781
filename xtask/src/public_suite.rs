//! The test suites of other projects, which are downloaded into the cache on first use.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::compile::{hex, sha256};
use crate::examples::run_checked;
use crate::workspace::{self, TempDir};

/// The environment variable that names a directory with local copies, for hosts without a network.
pub(crate) const COPIES_VARIABLE: &str = "RAYOS_SUITES";

/// Redis 7.0.15.
pub const REDIS: PublicSuite = PublicSuite {
    name: "redis",
    url: "https://github.com/redis/redis",
    pin: Pin::Commit("f35f36a265403c07b119830aa4bb3b7d71653ec9"),
};

/// The branch `prod/testsuite-base`, which has the compiled tests.
pub const WASI: PublicSuite = PublicSuite {
    name: "wasi-testsuite",
    url: "https://github.com/WebAssembly/wasi-testsuite",
    pin: Pin::Commit("9f80ca35444cfd9e63100725615140a346652e6c"),
};

pub const S3: PublicSuite = PublicSuite {
    name: "s3-tests",
    url: "https://github.com/ceph/s3-tests",
    pin: Pin::Commit("8f0ae7b404a3a2fcf7038bf1e6bf29544fe9b6a3"),
};

pub const DOCKER_PY: PublicSuite = PublicSuite {
    name: "docker-py",
    url: "https://github.com/docker/docker-py",
    pin: Pin::Commit("afc6d1ee308e78b908b96a94298c37fa8c465588"),
};

pub const H2SPEC: PublicSuite = PublicSuite {
    name: "h2spec",
    url: "https://github.com/summerwind/h2spec/releases/download/v2.6.0/h2spec_linux_amd64.tar.gz",
    pin: Pin::ArchiveSha256("157ee0de702e01ad40e752dbf074b366027e550c8e7504f9450da2809e279318"),
};

pub struct PublicSuite {
    name: &'static str,
    url: &'static str,
    pin: Pin,
}

/// What fixes the contents of a suite.
enum Pin {
    Commit(&'static str),
    ArchiveSha256(&'static str),
}

impl PublicSuite {
    /// Returns the directory with the suite's files.
    pub fn fetch(&self) -> Result<PathBuf> {
        let name = self.name;
        if let Some(copies) = std::env::var_os(COPIES_VARIABLE) {
            let copy = workspace::root().join(copies).join(name);
            ensure!(
                copy.is_dir(),
                "{} is missing; copy {} there, or unset {COPIES_VARIABLE}",
                copy.display(),
                self.url
            );
            return Ok(copy);
        }
        let (Pin::Commit(digest) | Pin::ArchiveSha256(digest)) = self.pin;
        let cached = workspace::cached_dir(&format!("{name}-{digest}"), |directory| {
            self.download(directory)
        });
        cached.with_context(|| {
            format!(
                "cannot fetch {}; without a network, copy it to DIR/{name} and set {COPIES_VARIABLE}=DIR",
                self.url
            )
        })
    }

    fn download(&self, directory: &Path) -> Result<()> {
        match self.pin {
            Pin::Commit(commit) => check_out(self.url, commit, directory),
            Pin::ArchiveSha256(digest) => unpack(self.url, digest, directory),
        }
    }
}

fn check_out(url: &str, commit: &str, directory: &Path) -> Result<()> {
    git(directory, &["init"])?;
    git(directory, &["fetch", "--depth=1", url, commit])?;
    git(directory, &["checkout", "--detach", commit])
}

fn git(directory: &Path, arguments: &[&str]) -> Result<()> {
    run_checked(Command::new("git").current_dir(directory).args(arguments))
}

fn unpack(url: &str, expected_sha256: &str, directory: &Path) -> Result<()> {
    let scratch = TempDir::new()?;
    let archive = scratch.path().join("archive");
    run_checked(
        Command::new("curl")
            .args(["-fsSL", url, "-o"])
            .arg(&archive),
    )?;
    let found = hex(&sha256(&fs::read(&archive)?));
    ensure!(
        found == expected_sha256,
        "its SHA-256 is {found}, not {expected_sha256}"
    );
    let mut tar = Command::new("tar");
    tar.current_dir(directory);
    run_checked(tar.args(["--no-same-owner", "-xf"]).arg(archive))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::checked_output;
    use std::time::Duration;

    fn shell(directory: &TempDir, script: &str) -> String {
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(directory.path());
        let output = checked_output(&mut shell, Duration::from_secs(60)).unwrap();
        output.trim().to_string()
    }

    #[test]
    fn a_checkout_has_the_pinned_commit_and_not_the_newest() {
        let origin = TempDir::new().unwrap();
        let pinned = shell(
            &origin,
            "git init -q
            for text in pinned newest; do
                echo $text > file
                git add file
                git -c user.name=test -c user.email=test@example.com -c commit.gpgsign=false commit -qm $text
            done
            git rev-parse HEAD~",
        );
        let url = format!("file://{}", origin.path().display());
        let copy = TempDir::new().unwrap();
        check_out(&url, &pinned, copy.path()).unwrap();
        assert_eq!(shell(&copy, "cat file"), "pinned");
    }

    #[test]
    fn an_archive_is_unpacked_only_if_its_checksum_matches() {
        let origin = TempDir::new().unwrap();
        let digest = shell(
            &origin,
            "touch file; tar -czf archive file; sha256sum archive | cut -d' ' -f1",
        );
        let url = format!("file://{}/archive", origin.path().display());
        let copy = TempDir::new().unwrap();
        let error = unpack(&url, "00", copy.path()).unwrap_err();
        assert!(error.to_string().contains(&digest), "{error}");
        assert_eq!(shell(&copy, "ls"), "");
        unpack(&url, &digest, copy.path()).unwrap();
        assert_eq!(shell(&copy, "ls"), "file");
    }
}
