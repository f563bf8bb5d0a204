//! `firedrill-driver`: drivers for NATS JetStream, RabbitMQ, PostgreSQL, MQTT and XMPP.
//!
//! `serve` implements `firedrill.v1.Driver` for any [`system::System`], and `sessions` for any
//! [`sessions::Messaging`]. Each system is one module.

mod access;
mod connections;
mod mqtt;
mod nats;
mod postgres;
mod queue;
mod rabbitmq;
mod serve;
mod sessions;
mod shards;
mod system;
mod xmpp;

use std::process::ExitCode;

const USAGE: &str = "usage: firedrill-driver nats|rabbitmq|xmpp
       firedrill-driver postgres [--proxy]
       firedrill-driver mqtt [--keepalive SECONDS]

firedrill starts this program for a scenario with `driver: [firedrill-driver, nats]`. The presets also run
these operator commands:

       firedrill-driver nats scale ADDRESS MEMBERS   gives the streams a replica on each member, up to five
       firedrill-driver postgres promote HOST...     promotes the most advanced of all standbys, and prints it

MEMBERS is a list with commas.";

#[tokio::main(worker_threads = 2)]
async fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let served = match &Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["nats"] => serve::run::<nats::Nats>().await,
        ["rabbitmq"] => serve::run::<rabbitmq::RabbitMq>().await,
        ["postgres"] => serve::run::<postgres::Postgres<false>>().await,
        ["postgres", "--proxy"] => serve::run::<postgres::Postgres<true>>().await,
        ["xmpp"] => sessions::run(xmpp::Xmpp, xmpp::features()).await,
        ["nats", "scale", address, members] => nats::scale(address, members.split(',').count()).await,
        ["postgres", "promote", standbys @ ..] => postgres::promote(standbys).await,
        ["mqtt", ..] => {
            let serve = async {
                let mqtt = mqtt::Mqtt::new(&arguments[1..])?;
                let features = mqtt.features();
                sessions::run(mqtt, features).await
            };
            serve.await
        }
        ["--help" | "-h"] => {
            println!("{USAGE}");
            Ok(())
        }
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    if let Err(error) = served {
        eprintln!("error: {error:#}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
