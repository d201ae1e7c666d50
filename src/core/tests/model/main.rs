//! An exhaustive model of the protocol in `src/guide/internals/protocol.md`. Its section "The model" has the scope.

mod replication;
