//! Capacities of the load generator.

limits! {
    /// Admitted operations that a load generator can hold open at once.
    LOAD_TICKETS_MAX = 256;
    /// Operations per load generator per step, so that no generator starves the others.
    LOAD_OPERATIONS_A_STEP = 32;
}
