//! Capacities of users and measured boot.

limits! {
    /// The SSH keys and API tokens of all users together.
    USER_CREDENTIALS_MAX = 512;
    /// The maximum number of TPM commands that users can run at the same time.
    TPM_REQUESTS_MAX = 6;
}
