//! Capacities of the load generator.

limits! {
    /// The maximum number of admitted operations that a load generator can hold open at once.
    LOAD_TICKETS_MAX = 256;
    /// The maximum number of operations that one load generator issues in a step.
    LOAD_OPERATIONS_PER_STEP = 32;
}
