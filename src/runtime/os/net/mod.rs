//! The network: sockets, host names and Kerberos.
//!
//! | file | purpose |
//! |---|---|
//! | [`listener`], [`socket`] | TCP listeners and connections; an idle connection holds no buffer |
//! | [`resolver`] | host name resolution on helper threads |
//! | [`stack`] | the versions of IP and the name service that the process uses |
//! | [`kerberos`], `gssapi` | the SASL mechanism GSSAPI; MIT Kerberos, loaded at run time |

mod gssapi;
pub mod kerberos;
pub mod listener;
pub mod resolver;
pub mod socket;
pub mod stack;
