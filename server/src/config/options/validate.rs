//! Validates [`Options`] and derives [`Settings`] from them.

use super::*;

impl Options {
    /// Validates the options for a new data directory, without file system or network access.
    pub fn validate(&self) -> Result<Settings, OptionsError> {
        self.validate_with(None)
    }

    /// Whether the options list different members than the data directory, which takes precedence.
    pub(crate) fn lists_others(&self, recorded: &Topology) -> bool {
        let is_same = |settings: Settings| settings.topology.is_same_list(recorded);
        recorded.version == 0
            && !self.initial_cluster.is_empty()
            && !self.validate().is_ok_and(is_same)
    }

    /// The members of a new cluster, derived only from the name and the `initial_` options.
    pub(crate) fn founders(&self) -> Result<Topology, OptionsError> {
        check_name(&self.name)?;
        self.topology(&[Url::localhost(2380)])
    }

    /// This member's peer URL. Validates all options except the list of other members.
    pub fn peer_url(&self) -> Result<Url, OptionsError> {
        let (alone, _) = self.split_cluster()?;
        Ok(alone.topology.own().peer_url.clone())
    }

    /// Splits the options into this member's settings and the other members' addresses. That is all
    /// a joining member needs from `initial_cluster`, where unstarted members have no name.
    pub(crate) fn split_cluster(&self) -> Result<(Settings, Vec<Url>), OptionsError> {
        let mut alone = self.clone();
        let is_other = |it: &mut String| it.split_once('=').is_some_and(|it| it.0 != self.name);
        let others = alone.initial_cluster.extract_if(.., is_other);
        let others = others.filter_map(|entry| Some(entry.split_once('=')?.1.to_owned()));
        let others = peer_urls("initial-cluster", &others.collect::<Vec<_>>())?;
        Ok((alone.validate()?, others))
    }

    /// Where the member stores its data.
    pub fn data_dir(&self) -> PathBuf {
        let given = self.data_dir.clone();
        given.unwrap_or_else(|| format!("{}.conclave", self.name).into())
    }

    /// Like [`Options::validate`], but members from the data directory override `initial_` options.
    #[expect(clippy::too_many_lines, reason = "it has a line for each setting")]
    pub(crate) fn validate_with(
        &self,
        recorded: Option<Topology>,
    ) -> Result<Settings, OptionsError> {
        check_name(&self.name)?;
        let election_ms = self.election_ms()?;
        self.check_sizes()?;
        if !self.is_etcd_style {
            self.check_obeyed()?;
        }
        let mut listen_client = addresses("listen-client-urls", &self.listen_client_urls)?;
        if listen_client.is_empty() {
            listen_client.push(Address::Http(Url::localhost(2379)));
        }
        let advertise_client = self.advertise_client(&listen_client)?;
        let for_http = "listen-client-http-urls";
        listen_client.extend(addresses(for_http, &self.listen_client_http_urls)?);
        let mut listen_peer = peer_urls("listen-peer-urls", &self.listen_peer_urls)?;
        if listen_peer.is_empty() {
            listen_peer.push(Url::localhost(2380));
        }
        let peer_mode = self.peer_mode(&listen_peer)?;
        let mut topology = match recorded {
            Some(recorded) => recorded,
            None => self.topology(&listen_peer)?,
        };
        topology.set_tls(peer_mode != PeerTls::Off);
        let listen_peer = listen_addresses(listen_peer, self.peer_tls_mode);
        let listen_metrics = addresses("listen-metrics-urls", &self.listen_metrics_urls)?;
        check_distinct(&[&listen_client, &listen_peer, &listen_metrics])?;
        let client_tls = self.client_tls(&listen_client, &listen_metrics, &advertise_client)?;
        let peer_tls = self.peer_tls(peer_mode, &listen_peer, &topology)?;
        let quota_bytes = self.quota_bytes();
        Ok(Settings {
            name: topology.own().name.clone(),
            data_dir: self.data_dir(),
            cluster_state: self.initial_cluster_state,
            listen_client,
            advertise_client,
            listen_peer,
            listen_metrics,
            topology,
            heartbeat_ms: self.heartbeat_interval_ms,
            election_ms,
            max_request_bytes: self.max_request_bytes,
            max_txn_ops: self.max_txn_ops,
            retention: retention(
                self.auto_compaction_mode,
                self.auto_compaction_retention.as_deref(),
                quota_bytes,
            )?,
            quota_bytes,
            snapshot_count: given_or(self.snapshot_count, limits::CHECKPOINT_ENTRIES),
            log_retention_bytes: given_or(self.log_retention_bytes, limits::LOG_BYTES_MAX),
            watch_progress_ms: match self.watch_progress_notify_interval_ms {
                0 => WATCH_PROGRESS_MS_DEFAULT,
                ms => ms.max(WATCH_PROGRESS_MS_MIN),
            },
            keepalive: self.keepalive,
            idle_client_tls: client_tls.is_none() && self.client_tls.is_given(),
            idle_peer_tls: peer_tls.is_none() && self.peer_tls.is_given(),
            client_tls,
            peer_tls,
            peer_mode,
            bcrypt_cost: Some(self.bcrypt_cost)
                .filter(|it| BCRYPT_COSTS.contains(it))
                .unwrap_or(BCRYPT_COST_DEFAULT),
            jwt: self.jwt()?,
            disposable: self.disposable,
            hold_upgrade: self.hold_upgrade,
            has_run_file: self.has_run_file.clone(),
            max_learners: self.max_learners,
            backups: self.backups.clone(),
            max_concurrent_streams: self.max_concurrent_streams,
            io_threads: self.io_threads.unwrap_or_else(default_io_threads),
            access: self.access.clone(),
            peer_skip_client_san_verification: self.peer_skip_client_san_verification,
            transfer_bytes_per_second: self.transfer_bytes_per_second,
            slow_request_threshold: self.slow_request_threshold,
            leader_priority: self.leader_priority,
            queue_disk_bytes: self
                .queue_disk_bytes
                .unwrap_or_else(|| quota_bytes.saturating_mul(limits::QUEUE_DISK_QUOTAS)),
            log_segment_bytes: self.log_segment_bytes,
            scales_snapshot_count: self.snapshot_count == 0,
            list: Vec::new(),
            voters_needed: 0,
        })
    }

    /// Rejects the values that etcd replaces with others.
    fn check_obeyed(&self) -> Result<(), OptionsError> {
        let (flag, range) = if !BCRYPT_COSTS.contains(&self.bcrypt_cost) {
            let (least, most) = BCRYPT_COSTS.into_inner();
            ("bcrypt-cost", format!("{least} to {most}"))
        } else if (1..WATCH_PROGRESS_MS_MIN).contains(&self.watch_progress_notify_interval_ms) {
            let flag = "watch-progress-notify-interval";
            (flag, format!("at least {WATCH_PROGRESS_MS_MIN}ms"))
        } else {
            return Ok(());
        };
        let what = format!("must be {range}");
        Err(OptionsError::Unusable { flag, what })
    }

    fn jwt(&self) -> Result<Option<JwtOptions>, OptionsError> {
        let (kind, settings) = self
            .auth_token
            .split_once(',')
            .unwrap_or((&self.auth_token, ""));
        let invalid = |what| OptionsError::AuthToken { what };
        let audience = self.access.auth_token_audience.clone();
        match kind.trim() {
            "jwt" => {
                let parsed = JwtOptions::parse(settings).map_err(invalid)?;
                Ok(Some(JwtOptions { audience, ..parsed }))
            }
            _ if audience.is_some() => Err(invalid("--auth-token-audience needs jwt".to_owned())),
            SIMPLE | "" => Ok(None),
            kind => Err(invalid(format!("{kind} is neither {SIMPLE} nor jwt"))),
        }
    }

    fn quota_bytes(&self) -> u64 {
        match u64::try_from(self.quota_backend_bytes) {
            Ok(0) => limits::QUOTA_BYTES_DEFAULT,
            Ok(bytes) => bytes,
            Err(_) => u64::MAX,
        }
    }

    fn election_ms(&self) -> Result<u64, OptionsError> {
        let heartbeat_ms = self.heartbeat_interval_ms;
        if !(HEARTBEAT_MS_MIN..=HEARTBEAT_MS_MAX).contains(&heartbeat_ms) {
            return Err(OptionsError::Heartbeat { heartbeat_ms });
        }
        let shortest = heartbeat_ms * HEARTBEATS_PER_ELECTION_MIN;
        match self.election_timeout_ms {
            0 => Ok(shortest.max(ELECTION_MS_DEFAULT)),
            election_ms if election_ms > ELECTION_MS_MAX => {
                Err(OptionsError::ElectionTooLong { election_ms })
            }
            election_ms if election_ms < shortest => Err(OptionsError::ElectionTooShort {
                heartbeat_ms,
                election_ms,
            }),
            election_ms => Ok(election_ms),
        }
    }

    fn check_sizes(&self) -> Result<(), OptionsError> {
        let bytes = self.max_request_bytes;
        if !(REQUEST_BYTES_MIN..=limits::LARGE_COMMAND_BYTES_MAX).contains(&bytes) {
            return Err(OptionsError::RequestBytes { bytes });
        }
        let operations = self.max_txn_ops;
        if !(1..=limits::TXN_OPERATIONS_MAX).contains(&operations) {
            return Err(OptionsError::TxnOperations { operations });
        }
        if let Some(threads) = self.io_threads
            && threads > IO_THREADS_MAX
        {
            return Err(OptionsError::IoThreads { threads });
        }
        Ok(())
    }

    fn peer_mode(&self, listen: &[Url]) -> Result<PeerTls, OptionsError> {
        if let Some(mode) = self.peer_tls_mode {
            return Ok(mode);
        }
        let with_tls = listen.iter().filter(|url| url.is_tls()).count();
        if with_tls > 0 {
            return Ok(if with_tls == listen.len() {
                PeerTls::Only
            } else {
                PeerTls::Both
            });
        }
        let others = self
            .initial_cluster
            .iter()
            .filter_map(|it| it.split_once('='));
        let urls = others.map(|(_, url)| url);
        let mut urls = urls.chain(self.initial_advertise_peer_urls.iter().map(String::as_str));
        if urls.any(|url| url.to_ascii_lowercase().starts_with("https:")) {
            Err(OptionsError::PlainPeers)
        } else {
            Ok(PeerTls::Off)
        }
    }

    /// Client TLS settings; `None` if no address uses TLS.
    fn client_tls(
        &self,
        listen: &[Address],
        metrics: &[Address],
        advertised: &[Address],
    ) -> Result<Option<Tls>, OptionsError> {
        self.client_tls.pairs(Port::Clients)?;
        if !listen.iter().chain(metrics).any(Address::is_tls) {
            self.client_tls
                .check_unused(Port::Clients, self.is_etcd_style)?;
            return Ok(None);
        }
        let urls = listen.iter().chain(advertised).filter_map(Address::url);
        self.tls(&self.client_tls, Port::Clients, urls).map(Some)
    }

    /// Peer TLS settings; `None` if peers use plaintext.
    fn peer_tls(
        &self,
        mode: PeerTls,
        listen: &[Address],
        topology: &Topology,
    ) -> Result<Option<Tls>, OptionsError> {
        self.peer_tls.pairs(Port::Peers)?;
        if mode == PeerTls::Off {
            if self.peer_tls_mode.is_none() {
                self.peer_tls
                    .check_unused(Port::Peers, self.is_etcd_style)?;
            }
            return Ok(None);
        }
        let urls = listen.iter().filter_map(Address::url);
        let urls = urls.chain([&topology.own().peer_url]);
        self.tls(&self.peer_tls, Port::Peers, urls).map(Some)
    }

    fn tls<'a>(
        &self,
        options: &TlsOptions,
        port: Port,
        urls: impl Iterator<Item = &'a Url>,
    ) -> Result<Tls, OptionsError> {
        let hosts = urls.filter(|url| !url.is_wildcard());
        let hosts: BTreeSet<&str> = hosts.map(Url::host).chain(LOOPBACK).collect();
        let hosts = hosts.into_iter().map(str::to_owned).collect();
        let years = self.self_signed_cert_validity;
        options.check(port, hosts, &self.tls_protocol, years)
    }

    fn advertise_client(&self, listen: &[Address]) -> Result<Vec<Address>, OptionsError> {
        if !self.advertise_client_urls.is_empty() {
            return addresses("advertise-client-urls", &self.advertise_client_urls);
        }
        let urls: Vec<&Url> = listen.iter().filter_map(Address::url).collect();
        match urls.iter().find(|url| url.is_wildcard()) {
            Some(url) => Err(OptionsError::NothingToAdvertise {
                flag: "advertise-client-urls",
                listen: Url::clone(url),
            }),
            None if urls.is_empty() => Ok(listen.to_vec()),
            // Omit Unix sockets, which remote clients cannot reach.
            None => Ok(urls.into_iter().cloned().map(Address::Http).collect()),
        }
    }

    fn topology(&self, listen_peer: &[Url]) -> Result<Topology, OptionsError> {
        let advertised = peer_urls(
            "initial-advertise-peer-urls",
            &self.initial_advertise_peer_urls,
        )?;
        if advertised.len() > 1 {
            return Err(OptionsError::SeveralPeerUrls);
        }
        let advertised = advertised.into_iter().next();
        if self.initial_cluster.is_empty() {
            let url = self.own_peer_url(advertised, listen_peer)?;
            return Topology::new(
                &self.name,
                vec![(self.name.clone(), url)],
                &self.initial_cluster_token,
            );
        }
        let members = self
            .initial_cluster
            .iter()
            .map(|entry| parse_member(entry))
            .collect::<Result<_, _>>()?;
        let topology = Topology::new(&self.name, members, &self.initial_cluster_token)?;
        match advertised {
            Some(advertised) if !advertised.is_same_endpoint(&topology.own().peer_url) => {
                Err(OptionsError::AdvertiseMismatch {
                    name: self.name.clone(),
                    listed: topology.own().peer_url.clone(),
                    advertised,
                })
            }
            _ => Ok(topology),
        }
    }

    fn own_peer_url(&self, advertised: Option<Url>, listen: &[Url]) -> Result<Url, OptionsError> {
        if let Some(url) = advertised {
            return Ok(url);
        }
        let listen = listen
            .first()
            .expect("an empty list was replaced by the default")
            .clone();
        if listen.is_wildcard() {
            return Err(OptionsError::NothingToAdvertise {
                flag: "initial-advertise-peer-urls",
                listen,
            });
        }
        Ok(listen)
    }
}

fn addresses(flag: &'static str, texts: &[String]) -> Result<Vec<Address>, OptionsError> {
    let addresses = texts.iter().map(|text| Address::parse(flag, text));
    addresses.collect()
}

fn peer_urls(flag: &'static str, texts: &[String]) -> Result<Vec<Url>, OptionsError> {
    texts
        .iter()
        .map(|text| Url::parse_peer(flag, text))
        .collect()
}

/// Parses one `name=url` entry of [`Options::initial_cluster`].
pub fn parse_member(entry: &str) -> Result<(String, Url), OptionsError> {
    let (name, url) = entry
        .split_once('=')
        .ok_or_else(|| OptionsError::BadMember {
            entry: entry.to_owned(),
        })?;
    check_name(name)?;
    Ok((name.to_owned(), Url::parse_peer("initial-cluster", url)?))
}

/// Validates a member name.
pub fn check_name(name: &str) -> Result<(), OptionsError> {
    let fits = (1..=MEMBER_NAME_BYTES_MAX).contains(&name.len());
    if fits && !name.contains(|c: char| c.is_control() || matches!(c, '=' | ',')) {
        return Ok(());
    }
    Err(OptionsError::BadName {
        name: name.to_owned(),
    })
}

/// The deduplicated peer listen addresses. `mode` overrides their schemes.
fn listen_addresses(listen: Vec<Url>, mode: Option<PeerTls>) -> Vec<Address> {
    let mut unique: Vec<Address> = Vec::new();
    for url in listen {
        let is_tls = mode.map_or_else(|| url.is_tls(), |mode| mode == PeerTls::Only);
        let address = url.with_tls(is_tls).to_address();
        if url.port() == 0 || !unique.contains(&address) {
            unique.push(address);
        }
    }
    unique
}

/// Rejects duplicate listen addresses. Within one list, an address may appear with and without TLS.
fn check_distinct(lists: &[&[Address]]) -> Result<(), OptionsError> {
    let mut seen: BTreeSet<(Address, usize, bool)> = BTreeSet::new();
    for (list, addresses) in lists.iter().enumerate() {
        for address in *addresses {
            let place = address.clone().with_tls(false);
            let is_taken = seen.iter().any(|(other, of, is_tls)| {
                *other == place && (*of != list || *is_tls == address.is_tls())
            });
            let is_chosen_later = address.url().is_some_and(|url| url.port() == 0);
            if is_taken && !is_chosen_later {
                let address = address.clone();
                return Err(OptionsError::ListensTwice { address });
            }
            seen.insert((place, list, address.is_tls()));
        }
    }
    Ok(())
}

fn given_or(number: u64, default: u64) -> u64 {
    match number {
        0 => default,
        given => given,
    }
}

fn default_io_threads() -> usize {
    match thread::available_parallelism().map_or(1, usize::from) {
        0..=2 => 0,
        processors => (processors / 2).min(4),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn strings(list: &[&str]) -> Vec<String> {
        list.iter().map(|&text| text.to_owned()).collect()
    }

    fn three() -> Options {
        Options {
            name: "b".to_owned(),
            initial_cluster: strings(&["a=http://h1:2380", "b=http://h2:2380", "c=http://h3:2380"]),
            ..Options::default()
        }
    }

    #[test]
    fn the_default_options_are_a_single_member_on_localhost() {
        let settings = Options::default().validate().unwrap();
        assert_eq!(settings.data_dir, PathBuf::from("default.conclave"));
        assert_eq!(settings.topology.members().len(), 1);
        assert_eq!(
            settings.topology.own().peer_url.to_string(),
            "http://localhost:2380"
        );
        assert_eq!(settings.advertise_client, settings.listen_client);
        assert!(settings.io_threads <= 4);
        assert_eq!(settings.quota_bytes, 2 << 30);
    }

    #[test]
    fn member_ids_do_not_depend_on_the_order_of_the_initial_cluster() {
        let mut other = three();
        other.name = "c".to_owned();
        other.initial_cluster.reverse();
        let (b, c) = (three().validate().unwrap(), other.validate().unwrap());
        assert_eq!(b.topology.cluster, c.topology.cluster);
        assert_eq!(b.topology.members(), c.topology.members());
        assert_ne!(b.topology.own().id, c.topology.own().id);
        assert_eq!(b.topology.others().count(), 2);
    }

    #[test]
    fn cluster_and_member_ids_never_change_between_versions() {
        let topology = three().validate().unwrap().topology;
        let ids: Vec<String> = topology
            .members()
            .iter()
            .map(|member| member.id.to_string())
            .collect();
        assert_eq!(format!("{:x}", topology.cluster), "76fbd70b79b550e4");
        assert_eq!(
            ids,
            ["c9ffafee1866c3", "80b18dce3dd9a480", "d4fd881b85ee9b78"]
        );
    }

    #[test]
    fn a_different_cluster_token_gives_different_ids() {
        let mut other = three();
        other.initial_cluster_token = "other".to_owned();
        let (one, two) = (three().validate().unwrap(), other.validate().unwrap());
        assert_ne!(one.topology.cluster, two.topology.cluster);
        assert_ne!(one.topology.own().id, two.topology.own().id);
    }

    #[test]
    fn addresses_are_compared_without_case_and_trailing_slash() {
        let options = Options {
            initial_advertise_peer_urls: strings(&["http://H2:2380/"]),
            ..three()
        };
        assert!(options.validate().is_ok());
    }

    #[test]
    fn omitted_timeouts_are_derived_from_the_other_options() {
        let election_ms = |heartbeat_interval_ms| {
            let options = Options {
                heartbeat_interval_ms,
                ..three()
            };
            options.validate().unwrap().election_ms
        };
        assert_eq!([20, 100, 200].map(election_ms), [500, 500, 1_000]);
        let progress_ms = |watch_progress_notify_interval_ms| {
            let options = Options {
                watch_progress_notify_interval_ms,
                is_etcd_style: true,
                ..three()
            };
            options.validate().unwrap().watch_progress_ms
        };
        assert_eq!([0, 1, 5_000].map(progress_ms), [600_000, 100, 5_000]);
    }

    /// Applies one invalid change to valid options and returns the name of the error.
    fn rejection(change: impl FnOnce(&mut Options)) -> String {
        let mut options = three();
        change(&mut options);
        let error = format!("{:?}", options.validate().expect_err("spoilt"));
        error
            .split([' ', '{'])
            .next()
            .unwrap_or_default()
            .to_owned()
    }

    #[test]
    fn each_mistake_in_names_and_members_has_its_own_error() {
        let many = |o: &mut Options| {
            o.initial_cluster
                .extend((0..5).map(|i| format!("n{i}=http://n{i}:1")));
        };
        assert_eq!(rejection(|o| o.name = String::new()), "BadName");
        assert_eq!(rejection(|o| o.name = "a=b".to_owned()), "BadName");
        assert_eq!(rejection(|o| o.name = "x".repeat(1_025)), "BadName");
        assert_eq!(rejection(|o| o.name = "d".to_owned()), "NotInCluster");
        assert_eq!(
            rejection(|o| o.initial_cluster[0] = "a".to_owned()),
            "BadMember"
        );
        assert_eq!(
            rejection(|o| o.initial_cluster[0] = "=http://h:1".to_owned()),
            "BadName"
        );
        assert_eq!(
            rejection(|o| o.initial_cluster[0] = "b=http://h9:1".to_owned()),
            "DuplicateName"
        );
        let twice = "a=http://h2:2380".to_owned();
        assert_eq!(
            rejection(|o| o.initial_cluster[0] = twice),
            "DuplicatePeerUrl"
        );
        assert_eq!(rejection(many), "TooManyMembers");
    }

    #[test]
    fn each_mistake_in_addresses_has_its_own_error() {
        let advertise =
            |urls: &'static [&str]| rejection(|o| o.initial_advertise_peer_urls = strings(urls));
        let listen = |url: &'static str| rejection(|o| o.listen_client_urls = strings(&[url]));
        assert_eq!(advertise(&["http://h9:2380"]), "AdvertiseMismatch");
        assert_eq!(
            advertise(&["http://h2:2380", "http://h4:2380"]),
            "SeveralPeerUrls"
        );
        assert_eq!(listen("http://0.0.0.0:2379"), "NothingToAdvertise");
        assert_eq!(listen("http://[::]:2379"), "NothingToAdvertise");
        assert_eq!(listen("http://localhost:2380"), "ListensTwice");
    }

    #[test]
    fn each_number_out_of_range_has_its_own_error() {
        assert_eq!(rejection(|o| o.heartbeat_interval_ms = 1), "Heartbeat");
        assert_eq!(
            rejection(|o| o.heartbeat_interval_ms = u64::MAX),
            "Heartbeat"
        );
        assert_eq!(
            rejection(|o| o.election_timeout_ms = 499),
            "ElectionTooShort"
        );
        assert_eq!(
            rejection(|o| o.election_timeout_ms = 60_000),
            "ElectionTooLong"
        );
        assert_eq!(rejection(|o| o.max_request_bytes = 1), "RequestBytes");
        assert_eq!(rejection(|o| o.max_request_bytes = 1 << 30), "RequestBytes");
        assert_eq!(rejection(|o| o.max_txn_ops = 0), "TxnOperations");
        assert_eq!(rejection(|o| o.max_txn_ops = 5_000), "TxnOperations");
        assert_eq!(rejection(|o| o.io_threads = Some(65)), "IoThreads");
        let retention = Some("1w".to_owned());
        assert_eq!(
            rejection(|o| o.auto_compaction_retention = retention),
            "CompactionRetention"
        );
    }
}
