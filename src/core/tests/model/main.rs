//! An exhaustive model of the protocol in `src/guide/protocol.md`. Its section "The model" lists the bounds.

mod replication;
