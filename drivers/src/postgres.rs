//! PostgreSQL: one table for all logs, written and read on the primary.

use std::{
    future::poll_fn,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, Result, anyhow, ensure};
use firedrill_proto::firedrill::v1::{replica_status::Role, *};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::{OwnedSemaphorePermit, Semaphore},
    task::AbortHandle,
    time::{sleep, timeout},
};
use tokio_postgres::{
    AsyncMessage, Client, Config, NoTls, Row,
    error::{Severity, SqlState},
    types::{ToSql, Type},
};
use tonic::async_trait;

use crate::{
    access,
    connections::{ByAddress, Connection, Shared},
    system::{Failure, System, direct},
};

/// The most connections to one node that carry puts, each one at a time.
const POOL_SIZE: usize = 32;
/// How long a connection waits for the answer to a put that has timed out.
const ABANDON_AFTER: Duration = Duration::from_secs(60);
/// How often each node is asked whether it is the primary, and how long it may take to answer.
const DISCOVERY_INTERVAL: Duration = Duration::from_millis(25);
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The message that asks for TLS: its length, and the code 80877103.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

const CREATE: &str = "
    CREATE TABLE IF NOT EXISTS firedrill (
        log text, item bigint, position bigserial, body bytea NOT NULL, attempts int DEFAULT 1,
        PRIMARY KEY (log, item))";
/// A retry may find a row that was committed but never replicated. It updates that row, because only a commit that
/// wrote something waits for the synchronous standbys.
const INSERT: &str = "
    INSERT INTO firedrill (log, item, body) VALUES ($1, $2, $3)
    ON CONFLICT (log, item) DO UPDATE SET attempts = firedrill.attempts + 1
    RETURNING position";
const READ: &str = "SELECT position, body FROM firedrill WHERE log = $1 ORDER BY position";
/// A primary's timeline, as eight hexadecimal digits. NULL on a standby.
const TIMELINE: &str =
    "SELECT CASE WHEN NOT pg_is_in_recovery() THEN left(pg_walfile_name(pg_current_wal_lsn()), 8) END";
/// A standby is in sync if it is streaming and has less than 1 MiB left to replay.
const STATUS: &str = "
    SELECT pg_is_in_recovery(), split_part(current_setting('server_version'), ' ', 1),
        CASE WHEN pg_is_in_recovery()
        THEN EXISTS (SELECT FROM pg_stat_wal_receiver
            WHERE status = 'streaming' AND latest_end_lsn - pg_last_wal_replay_lsn() < 1048576)
        ELSE (SELECT bool_and((state = 'streaming' AND pg_current_wal_lsn() - replay_lsn < 1048576) IS TRUE)
            FROM pg_stat_replication)
        END";
/// How far a standby has the WAL, in bytes. NULL while it is still receiving.
const DETACHED_AT: &str = "
    SELECT CASE WHEN NOT EXISTS (SELECT FROM pg_stat_wal_receiver)
    THEN (greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) - '0/0')::bigint END";
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(60);

/// With `PROXY`, the nodes are proxies that lead to the primary, and report no status.
pub struct Postgres<const PROXY: bool> {
    /// Each node, with its timeline if it is a primary.
    nodes: Vec<(DriverNode, Arc<Mutex<Option<String>>>)>,
    pools: ByAddress<Pool>,
    monitors: Shared<Arc<Session>>,
}

struct Session {
    client: Client,
    /// Set when the server sends a warning.
    warned: Arc<AtomicBool>,
    io: AbortHandle,
}

impl Drop for Session {
    fn drop(&mut self) {
        // Otherwise the connection would stay open until its last query is answered.
        self.io.abort();
    }
}

impl Connection for Arc<Session> {
    async fn open(address: &str) -> Result<Self> {
        let mut config = Config::new();
        config.dbname("postgres").user("postgres");
        if let Some(account) = access::credentials() {
            config.user(&account.username).password(&account.password);
        }
        let mut stream = access::connect_tcp(address).await?;
        if access::tls().is_some() {
            stream.write_all(&SSL_REQUEST).await?;
            ensure!(stream.read_u8().await? == b'S', "the server does not offer TLS");
        }
        let (client, mut connection) = config.connect_raw(access::secure(stream).await?, NoTls).await?;
        let warned = Arc::new(AtomicBool::new(false));
        let set_warned = Arc::clone(&warned);
        // The connection yields a notice before it passes on the result that follows.
        let io = tokio::spawn(async move {
            while let Some(Ok(message)) = poll_fn(|cx| connection.poll_message(cx)).await {
                if matches!(message, AsyncMessage::Notice(it) if it.parsed_severity() == Some(Severity::Warning)) {
                    set_warned.store(true, Ordering::SeqCst);
                }
            }
        });
        let io = io.abort_handle();
        Ok(Arc::new(Session { client, warned, io }))
    }

    fn is_open(&self) -> bool {
        !self.client.is_closed()
    }
}

struct Pool {
    permits: Arc<Semaphore>,
    idle: Mutex<Vec<Arc<Session>>>,
}

impl Default for Pool {
    fn default() -> Self {
        Self {
            permits: Arc::new(Semaphore::new(POOL_SIZE)),
            idle: Mutex::default(),
        }
    }
}

/// The exclusive use of a session of a pool.
pub struct Lease {
    session: Arc<Session>,
    pool: Arc<Pool>,
    _permit: OwnedSemaphorePermit,
}

impl Lease {
    async fn insert(self, put: PerformRequest) -> Result<Option<u64>, Failure> {
        let item = put.item.cast_signed();
        let values: [(&(dyn ToSql + Sync), Type); 3] =
            [(&put.log, Type::TEXT), (&item, Type::INT8), (&put.body, Type::BYTEA)];
        let rows = self.session.client.query_typed(INSERT, &values).await;
        let rows = rows.map_err(|error| match error.code() {
            Some(&SqlState::READ_ONLY_SQL_TRANSACTION) => Failure::Failed("not the primary".to_owned()),
            Some(state) => {
                let message = error.as_db_error().map_or("", |it| it.message());
                Failure::Unknown(format!("SQLSTATE {}\n{message}", state.code()))
            }
            None => Failure::Unknown("connection lost".to_owned()),
        })?;
        // A cancelled wait for a synchronous standby reports success, with only a warning.
        if self.session.warned.load(Ordering::SeqCst) {
            return Err(Failure::Unknown("committed with a warning".to_owned()));
        }
        self.pool.idle.lock().unwrap().push(self.session);
        let position = rows.first().map(|row| row.get::<_, i64>(0).cast_unsigned());
        position
            .map(Some)
            .ok_or_else(|| Failure::Unknown("no row inserted".to_owned()))
    }
}

impl Session {
    async fn query_row(self: Arc<Self>, query: &str) -> Result<Row> {
        self.client.query_typed(query, &[]).await?.pop().context("no row")
    }

    async fn timeline(self: Arc<Self>) -> Result<Option<String>> {
        Ok(self.query_row(TIMELINE).await?.try_get(0)?)
    }

    async fn follow(&self, conninfo: &str) -> Result<()> {
        let change = format!("ALTER SYSTEM SET primary_conninfo = '{}'", conninfo.replace('\'', "''"));
        self.client.batch_execute(&change).await?;
        Ok(self.client.batch_execute("SELECT pg_reload_conf()").await?)
    }
}

/// Promotes the standby with the most WAL, which alone is sure to have every confirmed commit, and prints its host.
pub async fn promote(hosts: &[&str]) -> Result<()> {
    let promotion = async {
        let mut standbys = Vec::new();
        // A commit may be on any one standby, so promoting without all of them could lose it.
        for host in hosts {
            let session = timeout(DISCOVERY_TIMEOUT, Arc::<Session>::open(&format!("{host}:5432"))).await;
            standbys.push(
                session
                    .context("timeout")
                    .flatten()
                    .with_context(|| format!("the standby {host} does not answer"))?,
            );
        }
        // WAL that arrived late could put one ahead of the new primary.
        for standby in &standbys {
            standby.follow("").await?;
        }
        let mut positions = Vec::<i64>::new();
        while let Some(standby) = standbys.get(positions.len()) {
            match Arc::clone(standby).query_row(DETACHED_AT).await?.try_get(0)? {
                Some(position) => positions.push(position),
                None => sleep(DISCOVERY_INTERVAL).await,
            }
        }
        let best = (0..hosts.len())
            .max_by_key(|it| positions[*it])
            .context("name the standbys")?;
        let promoted = Arc::clone(&standbys[best]).query_row("SELECT pg_promote()").await?;
        ensure!(promoted.try_get::<_, bool>(0)?, "{} was not promoted", hosts[best]);
        for standby in &standbys {
            standby.follow(&format!("host={}", hosts[best])).await?;
        }
        println!("{}", hosts[best]);
        Ok(())
    };
    timeout(PROMOTION_TIMEOUT, promotion)
        .await
        .with_context(|| format!("no standby was promoted within {PROMOTION_TIMEOUT:?}"))?
}

/// Keeps `timeline` up to date until the driver exits. A node that is silent keeps its last answer.
async fn discover(address: String, timeline: Arc<Mutex<Option<String>>>) {
    let sessions = Shared::<Arc<Session>>::default();
    loop {
        if let Ok(answer) = timeout(DISCOVERY_TIMEOUT, sessions.call(&address, Session::timeline)).await {
            *timeline.lock().unwrap() = answer.ok().flatten();
        }
        sleep(DISCOVERY_INTERVAL).await;
    }
}

impl<const PROXY: bool> Postgres<PROXY> {
    /// Opens a connection to the primary, outside the pool.
    async fn open_primary(&self) -> Result<Arc<Session>> {
        if PROXY {
            let mut last = Err(anyhow!("there is no node"));
            for (node, _) in &self.nodes {
                last = Self::open_if_primary(node).await;
                if last.is_ok() {
                    break;
                }
            }
            return last;
        }
        Self::open_if_primary(self.route().context("no node is a primary")?).await
    }

    async fn open_if_primary(node: &DriverNode) -> Result<Arc<Session>> {
        let session = timeout(DISCOVERY_TIMEOUT, Arc::<Session>::open(&node.address)).await??;
        let timeline = Arc::clone(&session).timeline().await?;
        ensure!(timeline.is_some(), "{} is a standby", node.name);
        Ok(session)
    }
}

#[async_trait]
impl<const PROXY: bool> System for Postgres<PROXY> {
    type Connection = Lease;

    fn new(nodes: Vec<DriverNode>, _: usize) -> Self {
        let watch = |node: DriverNode| {
            let timeline = Arc::default();
            if !PROXY {
                tokio::spawn(discover(node.address.clone(), Arc::clone(&timeline)));
            }
            (node, timeline)
        };
        Self {
            nodes: nodes.into_iter().map(watch).collect(),
            pools: ByAddress::default(),
            monitors: Shared::default(),
        }
    }

    fn features() -> DriverFeatures {
        let connections = match PROXY {
            true => "Puts wait for one of 32 connections to a proxy.",
            false => "The driver looks for the primary every 25 ms, and puts wait for one of 32 connections to it.",
        };
        DriverFeatures {
            general_purpose: true,
            description: format!("tokio-postgres 0.7, which neither retries nor reconnects. {connections}"),
            routes: !PROXY,
            idempotent: true,
            consumes: false,
            reads: true,
            reports_status: !PROXY,
            sessions: false,
            tls: true,
            credentials: true,
            shards: false,
            consumer_groups: false,
            registers: false,
            local_reads: false,
            ..DriverFeatures::default()
        }
    }

    async fn set_up(&self, _: &str) -> Result<()> {
        Ok(self.open_primary().await?.client.batch_execute(CREATE).await?)
    }

    /// Each promotion starts a higher timeline, so of two primaries this returns the newer.
    fn route(&self) -> Option<&DriverNode> {
        let nodes = self.nodes.iter();
        let primaries = nodes.filter_map(|(node, timeline)| Some((timeline.lock().unwrap().clone()?, node)));
        primaries.max_by(|a, b| a.0.cmp(&b.0)).map(|(_, node)| node)
    }

    async fn connect(&self, address: &str) -> Result<Lease> {
        let pool = self.pools.get(address);
        let _permit = Arc::clone(&pool.permits).acquire_owned().await?;
        let idle = std::iter::from_fn(|| pool.idle.lock().unwrap().pop()).find(Connection::is_open);
        let session = match idle {
            Some(session) => session,
            None => Arc::<Session>::open(address).await?,
        };
        Ok(Lease { session, pool, _permit })
    }

    async fn put(&self, lease: Lease, put: PerformRequest) -> Result<Option<u64>, Failure> {
        // The task keeps the lease after a timeout. A backend that waits for a standby does not notice a closed
        // connection, so replacing connections would use up `max_connections`.
        let limit = Duration::from_millis(put.timeout_ms.into()) + ABANDON_AFTER;
        match tokio::spawn(timeout(limit, lease.insert(put))).await {
            Ok(Ok(answer)) => answer,
            _ => Err(Failure::Unknown("no answer".to_owned())),
        }
    }

    async fn read(&self, log: &str) -> Result<Vec<StoredItem>> {
        // A prepared statement would not survive a proxy that pools by transaction.
        let rows = self
            .open_primary()
            .await?
            .client
            .query_typed(READ, &[(&log, Type::TEXT)])
            .await?;
        let item = |row: Row| StoredItem {
            position: row.get::<_, i64>(0).cast_unsigned(),
            body: row.get(1),
        };
        Ok(rows.into_iter().map(item).collect())
    }

    async fn status(&self, node: &DriverNode) -> Result<ReplicaStatus> {
        let ask = |session: Arc<Session>| session.query_row(STATUS);
        let row = self.monitors.call(direct(node, "client")?, ask).await?;
        Ok(ReplicaStatus {
            role: if row.try_get(0)? { Role::Follower } else { Role::Leader }.into(),
            // Two standbys that are both promoted can choose the same timeline.
            term: 0,
            version: row.try_get(1)?,
            delay_ms: 0,
            in_sync: row.try_get(2)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::{
        net::TcpListener,
        process::{Child, Command, Stdio},
    };

    use super::*;

    /// Runs a primary whose synchronous standby never connects, until its standard input ends.
    const SERVER: &str = r#"
        data=$(mktemp -d) && trap 'rm -rf "$data"' EXIT
        [ "$(id -u)" != 0 ] || as="unshare --map-user=65534"
        $as initdb --no-sync --auth=trust --username=postgres "$data" || exit
        $as postgres -D "$data" -h 127.0.0.1 -p "$0" -k "" -c synchronous_standby_names=absent &
        cat; kill -QUIT $!; wait"#;

    struct Server(Child);

    impl Drop for Server {
        fn drop(&mut self) {
            // Closes its standard input first.
            self.0.wait().unwrap();
        }
    }

    async fn eventually<T>(mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
        for _ in 0..1200 {
            if let Some(value) = attempt().await {
                return value;
            }
            sleep(Duration::from_millis(50)).await;
        }
        panic!("gave up after a minute");
    }

    #[tokio::test]
    #[ignore = "needs initdb and postgres on PATH"]
    async fn a_row_that_no_standby_has_is_never_acknowledged() {
        Command::new("initdb")
            .arg("--version")
            .output()
            .expect("initdb is not on PATH");
        let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let (address, port) = (free.to_string(), free.port().to_string());
        let mut command = Command::new("sh");
        command
            .args(["-c", SERVER, &port])
            .stdin(Stdio::piped())
            .stdout(Stdio::null());
        let _server = Server(command.spawn().unwrap());
        let admin = eventually(async || Arc::<Session>::open(&address).await.ok()).await;
        let create = format!("SET synchronous_commit = local; {CREATE}");
        admin.client.batch_execute(&create).await.unwrap();

        let driver = Postgres::<false>::new(Vec::new(), 0);
        // The second attempt finds the row of the first, and must wait for the standby too.
        for attempt in 1..=2 {
            let cancel = eventually(async || {
                let waiting = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
                Arc::clone(&admin).query_row(waiting).await.ok()
            });
            let put = driver.put(driver.connect(&address).await.unwrap(), PerformRequest::default());
            let (answer, _) = tokio::join!(put, cancel);
            let unknown = Failure::Unknown("committed with a warning".to_owned());
            assert_eq!(answer, Err(unknown), "attempt {attempt}");
        }
        assert_eq!(admin.client.query(READ, &[&""]).await.unwrap().len(), 1);
    }
}
