//! Errors of SFTP requests, and their status codes.

use alloc::string::String;
use rayos_base::failure::Failure;
use rayos_base::oneshot::Cancelled;
use rayos_base::verdict::Verdict;
use rayos_fat::FatError;
use rayos_fat::files::FileError;
use rayos_init_protocol::files::PathError;
use rayos_ssh::sftp::Status;
use rayos_volumes::VolumeError;

#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum SftpError {
    #[error("{0}")]
    File(#[from] FileError),
    #[error("{0}")]
    Volume(#[from] VolumeError),
    #[error("{1}")]
    Other(Status, String),
}

pub(super) fn unsupported(text: &str) -> SftpError {
    SftpError::Other(Status::Unsupported, text.into())
}

impl SftpError {
    pub(super) const fn status(&self) -> Status {
        match self {
            Self::File(FileError::Fat(FatError::NotFound))
            | Self::Volume(VolumeError::NoObject) => Status::NotFound,
            Self::File(_) | Self::Volume(_) => Status::Failed,
            Self::Other(status, _) => *status,
        }
    }
}

impl From<Failure> for SftpError {
    fn from(failure: Failure) -> Self {
        let status = match failure.verdict {
            Verdict::Forbidden => Status::Denied,
            Verdict::Malformed => Status::Unsupported,
            _ => Status::Failed,
        };
        Self::Other(status, failure.text)
    }
}

impl From<FatError> for SftpError {
    fn from(error: FatError) -> Self {
        Self::File(error.into())
    }
}

impl From<PathError> for SftpError {
    fn from(error: PathError) -> Self {
        match error {
            PathError::NotFound => FatError::NotFound.into(),
            PathError::Failed(text) => Self::Other(Status::Failed, text),
        }
    }
}

impl From<Cancelled> for SftpError {
    fn from(error: Cancelled) -> Self {
        Failure::from(error).into()
    }
}

impl From<&str> for SftpError {
    fn from(text: &str) -> Self {
        Self::Other(Status::Failed, text.into())
    }
}
