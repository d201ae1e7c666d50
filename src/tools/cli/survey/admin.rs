//! Runs an admin command on all members, for `top` and `limit`.

use std::time::Duration;

use clap::Args;
use serde_json::Value;
use zoo_runtime::admin::verdict::Port;
use zoo_runtime::client::HostPort;

use super::ask::Server;
use super::{Answer, Survey, parse_hosts};
use crate::cli::EXIT_CONFIG;
use crate::cli::failure::Failure;
use crate::command::connect::ConnectArgs;

const CLIENT_PORT: u16 = 2181;
const ADMIN_PORT: u16 = 8080;

/// How to reach the admin ports of an ensemble.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct AdminArgs {
    /// The admin ports of one or more members. The others are found. A host without a port, or with port 2181, means
    /// port 8080.
    #[arg(value_name = "HOST:PORT,...", default_value = "127.0.0.1:8080")]
    servers: Vec<String>,

    /// How long to wait for each response, in milliseconds.
    #[arg(long, value_name = "MS", default_value_t = 5000, value_parser = clap::value_parser!(u32).range(1..))]
    timeout: u32,

    #[command(flatten)]
    connect: ConnectArgs,
}

/// The members of an ensemble, and the operator's credentials.
pub(in crate::cli) struct Members {
    survey: Survey,
    pub(in crate::cli) authorization: Option<String>,
    /// The admin ports that answer, one for each member.
    pub(in crate::cli) ports: Vec<HostPort>,
    /// The other addresses, each with the reason.
    pub(in crate::cli) missing: Vec<(HostPort, String)>,
}

impl AdminArgs {
    /// Finds the members. `needs_identity` says whether the command is only for administrators.
    pub(in crate::cli) fn members(&self, needs_identity: bool) -> Result<Members, Failure> {
        let invalid = |problem: String| Failure::new(EXIT_CONFIG, problem, None, None);
        let credentials = self.connect.credentials().map_err(invalid)?;
        let authorization = credentials.authorization(needs_identity).map_err(invalid)?;
        let mut hosts = parse_hosts(&self.servers).map_err(invalid)?;
        hosts.iter_mut().filter(|host| host.port == CLIENT_PORT).for_each(|host| host.port = ADMIN_PORT);
        let timeout = Duration::from_millis(self.timeout.into());
        let mut survey = Survey::of(&hosts, credentials, timeout);
        survey.complete();
        let (mut ports, mut missing, mut ids) = (Vec::new(), Vec::new(), Vec::new());
        for Answer { address, id, report, .. } in survey.answers.clone() {
            match report {
                // Two names of one member must not double its load.
                Ok((Port::Admin, _)) if id.is_some() && ids.contains(&id) => {}
                Ok((Port::Admin, _)) => {
                    ids.push(id);
                    ports.push(address);
                }
                Ok((Port::Client, _)) => missing.push((
                    address,
                    "only a client port answers; name its admin port, unless it is Apache's server".to_owned(),
                )),
                Err(miss) => missing.push((address, miss.texts().1.to_owned())),
            }
        }
        if survey.membership.is_none() && ids.iter().any(Option::is_some) {
            missing.push((hosts[0].clone(), "the other members could not be found".to_owned()));
        }
        Ok(Members { survey, authorization, ports, missing })
    }
}

impl Members {
    /// Runs the command at these ports. `command` may have a query, and a `body` makes the request a `POST`.
    pub(in crate::cli) fn run(
        &self,
        ports: &[HostPort],
        command: &str,
        body: Option<&Value>,
    ) -> Vec<Result<Value, String>> {
        let (path, body) = (format!("/commands/{command}"), body.map(Value::to_string));
        let authorization = self.authorization.clone();
        let job = move |server: &Server| {
            let response = server.http(&path, authorization.as_deref(), body.as_deref())?;
            match response["error"].as_str() {
                Some(error) if error.starts_with("Unknown command") => {
                    Err("this is not a current zoo-server".to_owned())
                }
                Some(error) => Err(error.to_owned()),
                None if response["command"].is_string() => Ok(response),
                None => Err("the response is not that of a zoo-server".to_owned()),
            }
        };
        self.survey.in_parallel(ports.iter().map(|port| (port, job.clone())))
    }
}
