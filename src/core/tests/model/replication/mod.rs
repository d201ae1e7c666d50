//! The model of election, discovery, synchronization and broadcast, with the operator's actions.

mod bound;
mod checker;
mod ensemble;
mod examples;
mod explorations;
mod flaws;
mod leader;
mod learner;
mod ledger;
mod liveness;
mod operator;
mod record;
mod replay;
mod rules;
mod script;
mod server;
mod state;
mod steps;
mod timeline;
mod voters;
