//! Sensitivity levels of contexts and objects.

named_enum! {
    /// The first three are ordered; an isolated object is accessible only to its owner.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
    pub enum SensitivityLevel {
        Public => "public",
        Internal => "internal",
        Private => "private",
        Isolated => "isolated",
    }
}
