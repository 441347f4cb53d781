//! Why the data path drops a frame.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FabricDrop {
    Malformed,
    StackedTags,
    Vlan,
    SpoofedSource,
    Blocked,
    Local,
    Firewall,
    NoRoute,
    HopLimit,
    TooLarge,
    Untranslatable,
    ConnectionsFull,
    LeasesFull,
    RateLimit,
    QueueFull,
    Delay,
    NoBuffer,
    UnknownPeer,
    Forged,
}

impl FabricDrop {
    pub const ALL: [Self; 19] = [
        Self::Malformed,
        Self::StackedTags,
        Self::Vlan,
        Self::SpoofedSource,
        Self::Blocked,
        Self::Local,
        Self::Firewall,
        Self::NoRoute,
        Self::HopLimit,
        Self::TooLarge,
        Self::Untranslatable,
        Self::ConnectionsFull,
        Self::LeasesFull,
        Self::RateLimit,
        Self::QueueFull,
        Self::Delay,
        Self::NoBuffer,
        Self::UnknownPeer,
        Self::Forged,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Malformed => "malformed",
            Self::StackedTags => "stacked VLAN tags",
            Self::Vlan => "VLAN not allowed",
            Self::SpoofedSource => "false source",
            Self::Blocked => "port blocked or down",
            Self::Local => "stays on its link",
            Self::Firewall => "firewall",
            Self::NoRoute => "no route",
            Self::HopLimit => "TTL expired",
            Self::TooLarge => "too large",
            Self::Untranslatable => "not translatable",
            Self::ConnectionsFull => "too many connections",
            Self::LeasesFull => "no address to lease",
            Self::RateLimit => "bandwidth limit",
            Self::QueueFull => "queue full",
            Self::Delay => "delayed too long",
            Self::NoBuffer => "no buffer",
            Self::UnknownPeer => "unknown peer",
            Self::Forged => "forged or replayed",
        }
    }
}
