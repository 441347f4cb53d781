//! Named users: their roles, credentials and limits.

mod revocation;
mod roles;
mod scope;
mod socket;
mod table;
mod user;

pub(crate) use revocation::{Revocation, record_revocations};
pub use revocation::{describe_revived, exclude_revoked};
pub use roles::{is_public_key, is_url};
pub use scope::Scope;
pub(crate) use scope::outside_limits;
pub(crate) use socket::{ClosedSocket, is_limited_operator, own_user_name, socket_holder};
pub(crate) use socket::{
    keep_closed_sockets, limited_operators, projects_of_limited_operators, withdraw_socket,
};
pub use table::{Authenticator, UserTable};
pub use user::{ConsoleSettings, Role, SecretHash, SshKey, User};
pub(crate) use user::{NEVER, S3Key};
