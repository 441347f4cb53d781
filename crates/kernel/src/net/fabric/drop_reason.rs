//! Why the data path drops a frame.

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum FabricDrop {
        Malformed => "malformed",
        StackedTags => "stacked VLAN tags",
        Vlan => "VLAN not allowed",
        SpoofedSource => "false source",
        Blocked => "port blocked or down",
        Local => "stays on its link",
        Firewall => "firewall",
        NoRoute => "no route",
        HopLimit => "TTL expired",
        TooLarge => "too large",
        Untranslatable => "not translatable",
        ConnectionsFull => "too many connections",
        LeasesFull => "no address to lease",
        RateLimit => "bandwidth limit",
        QueueFull => "queue full",
        Delay => "delayed too long",
        NoBuffer => "no buffer",
        UnknownPeer => "unknown peer",
        Forged => "forged or replayed",
    }
}
