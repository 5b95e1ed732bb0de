//! Tests of the node that drives a replica: checkpoints, and the work per iteration.

use super::*;

/// A full node with disk, inbox and captured output, but no thread, so tests control the order.
struct Member {
    handle: node::Handle<Register>,
    node: node::Node<Register, SimDisk>,
    sent: mpsc::Receiver<(NodeId, PeerMessage)>,
    /// Whether it is partitioned from the others.
    is_cut: Arc<AtomicBool>,
    is_stopped: bool,
    disk: SimDisk,
}

/// Returns a responder factory and a receiver of the responses. No request may fail.
fn responders() -> (
    impl Fn() -> Responder<Register>,
    mpsc::Receiver<AnswerBody<Register>>,
) {
    let (reported, received) = mpsc::channel();
    let respond = move || -> Responder<Register> {
        let reported = reported.clone();
        Box::new(move |response, _| reported.send(response.unwrap().body).unwrap())
    };
    (respond, received)
}

/// Submits a request without a caller or a flow.
fn ask(
    handle: &node::Handle<Register>,
    request: node::Request<Register>,
    respond: Responder<Register>,
) -> Result<(), Failure> {
    handle.ask_in_flow((Caller::Nobody, None), (request, None), respond)
}

impl Member {
    /// A single-member cluster that is ready to serve.
    fn leading() -> Self {
        let mut member = Self::open(NodeId(1), 1, ELECTION_MS);
        while !(member.serves() && member.handle.status().role == Role::Leader) {
            member.iterate();
            thread::yield_now();
        }
        member
    }

    fn open(id: NodeId, size: u64, election_ms: u64) -> Self {
        let recovered = fresh(id, size, 100 + id.0);
        let disk = SimDisk::new();
        let log = Log::create(
            disk.clone(),
            Layout::default(),
            recovered.identity.clone(),
            recovered.membership.clone(),
        )
        .unwrap();
        let (send, sent) = mpsc::channel();
        let is_cut = Arc::new(AtomicBool::new(false));
        let cut = Arc::clone(&is_cut);
        let outlets = Outlets {
            roster: Box::new(|_| Ok(())),
            wake: Box::new(|| ()),
            answered: Box::new(|| ()),
            send: Box::new(move |messages| {
                let mut unsent = Vec::new();
                for message in messages {
                    if cut.load(Ordering::Relaxed) {
                        unsent.push(message);
                    } else {
                        drop(send.send(message));
                    }
                }
                unsent
            }),
            publish: Box::new(|_| ()),
            missed: Box::new(|| ()),
            notify: Box::new(|_| ()),
            fetch: Box::new(|_, _| ()),
        };
        let config = Config {
            election_ms,
            ..config(&recovered, 1)
        };
        let stores = Stores {
            log,
            state: Some(State::<Register>::new(recovered.identity.cluster)),
            recovered,
            checkpoints: Writer::start(SimCheckpoints::new()).unwrap(),
            checkpoint_every: Index::MAX,
            log_bytes_max: limits::LOG_BYTES_MAX,
        };
        let allowance = Allowance::default().with_log_cache(u64::MAX);
        let on_disk = (Evicted::default(), disk.reader());
        let (handle, node) = node::open(config, allowance, on_disk, stores, outlets).unwrap();
        Self {
            handle,
            node,
            sent,
            is_cut,
            is_stopped: false,
            disk,
        }
    }

    fn iterate(&mut self) {
        if !self.is_stopped {
            if let Some(save) = self.node.begin_turn().unwrap() {
                self.node.saved(save.run()).unwrap();
            }
            self.is_stopped = self.node.finish_turn().unwrap() == node::Progress::Stopped;
        }
    }

    /// Whether it leads or follows, and has applied everything committed.
    fn serves(&self) -> bool {
        let status = self.handle.status();
        status.leader.is_some() && status.applied > 0 && status.applied == status.last
    }
}

fn letter(letter: &'static [u8]) -> command::Body {
    command::Body::Machine(letter.into())
}

/// Runs one iteration on each member and delivers their messages.
fn iterate(members: &mut [Member]) {
    for from in 0..members.len() {
        members[from].iterate();
        let sent: Vec<_> = members[from].sent.try_iter().collect();
        for (to, message) in sent {
            let to = usize::try_from(to.0 - 1).unwrap();
            members[to].handle.peer(NodeId(from as u64 + 1), [message]);
        }
    }
    thread::yield_now();
}

/// Returns three ready members and the index of a follower.
fn three_members() -> (Vec<Member>, usize) {
    let open = |id| Member::open(NodeId(id), 3, 2_000);
    let mut members: Vec<Member> = (1..=3).map(open).collect();
    while !members.iter().all(Member::serves) {
        iterate(&mut members);
    }
    let follows = |member: &Member| member.handle.status().role == Role::Follower;
    let follower = members.iter().position(follows).unwrap();
    (members, follower)
}

#[test]
fn a_request_that_a_follower_could_not_send_is_rejected_as_not_applied() {
    let (mut members, follower) = three_members();
    members[follower].is_cut.store(true, Ordering::Relaxed);
    let (reported, received) = mpsc::channel();
    let respond = || -> Responder<Register> {
        let reported = reported.clone();
        Box::new(move |response, _| reported.send(response.err()).unwrap())
    };
    let handle = members[follower].handle.clone();
    ask(
        &handle,
        node::Request::Command(letter(b"a").into()),
        respond(),
    )
    .unwrap();
    ask(&handle, node::Request::TimeLeft(SessionId(7)), respond()).unwrap();
    members[follower].iterate();
    let reported: Vec<_> = received.try_iter().collect();
    assert_eq!(reported, [Some(Failure::NotLeader { leader: None }); 2]);
}

#[test]
fn a_stopping_follower_responds_to_pending_requests() {
    let (mut members, follower) = three_members();
    let handle = members[follower].handle.clone();
    let (reported, received) = mpsc::channel();
    let respond = || -> Responder<Register> {
        let reported = reported.clone();
        Box::new(move |response, _| drop(reported.send(response.map(|response| response.body))))
    };
    ask(
        &handle,
        node::Request::Command(letter(b"a").into()),
        respond(),
    )
    .unwrap();
    ask(&handle, node::Request::Read(Query::Barrier), respond()).unwrap();
    // This command waits in a queue, so shutdown does not wait for it.
    ask(
        &handle,
        node::Request::Command(letter(b"?").into()),
        respond(),
    )
    .unwrap();
    handle.stop();
    while !members[follower].is_stopped {
        iterate(&mut members);
    }
    let reported: Vec<_> = received.try_iter().collect();
    assert!(matches!(reported[..], [Ok(_), Ok(_)]), "{reported:?}");
    let rejected = ask(
        &handle,
        node::Request::Command(letter(b"b").into()),
        respond(),
    );
    assert_eq!(rejected, Err(Failure::ShuttingDown));
    let saved = Log::inspect(&members[follower].disk).unwrap().unwrap();
    assert!(saved.recovered.hard_state.commit >= handle.status().applied);
}

#[test]
fn priority_commands_run_before_other_commands() {
    let mut member = Member::leading();
    let handle = member.handle.clone();
    let (respond, received) = responders();
    ask(
        &handle,
        node::Request::Command(letter(b"a").into()),
        respond(),
    )
    .unwrap();
    ask(
        &handle,
        node::Request::Command(letter(b"b").into()),
        respond(),
    )
    .unwrap();
    ask(
        &handle,
        node::Request::PriorityCommand(letter(b"c").into()),
        respond(),
    )
    .unwrap();
    for _ in 0..3 {
        member.iterate();
    }
    let reported: Vec<_> = received
        .try_iter()
        .map(|body| format!("{body:?}"))
        .collect();
    let expected = ["c", "ca", "cab"]
        .map(|text| format!("{:?}", AnswerBody::<Register>::Machine(Ok(text.into()))));
    assert_eq!(reported, expected);
}

#[test]
fn a_waiter_on_an_idle_follower_wakes_before_the_next_heartbeat() {
    let mut cluster = Cluster::ready(3);
    let leader = cluster.leader();
    let others = || (1..=3).map(NodeId).filter(|id| *id != leader);
    let waiting: Vec<_> = others().map(|id| cluster.append(id, "?")).collect();
    // Wait until both followers are idle, and then until just after a heartbeat.
    cluster.run_ms(500);
    let said = |cluster: &Cluster| cluster.traffic[&(leader, cluster.follower())].0;
    let before = said(&cluster);
    while said(&cluster) == before {
        cluster.run_ms(10);
    }
    // Only a busy leader defers.
    cluster.append(leader, "a");
    cluster.settle();
    cluster.append(leader, ".");
    cluster.iterate(leader);
    let is_told = |cluster: &Cluster, id: &NodeId| !cluster.nodes[id].inbox.is_empty();
    let late = others().find(|id| !is_told(&cluster, id)).unwrap();
    let fast = others().find(|id| *id != late).unwrap();
    // The deferred append is sent before the entry is committed. The commit is announced before the
    // late follower has acknowledged the entry.
    cluster.boot_us += 2_000;
    cluster.iterate(leader);
    cluster.iterate(fast);
    cluster.iterate(leader);
    cluster.iterate(leader);
    let inbox = &mut cluster.nodes.get_mut(&late).unwrap().inbox;
    assert_eq!(inbox.len(), 2, "the entry, and that it is committed");
    let word = inbox.pop_back().unwrap();
    cluster.iterate(late);
    cluster.input(late, word);
    cluster.settle();
    for (id, number) in others().zip(waiting) {
        let outcome = cluster.outcome(id, number);
        assert!(outcome.starts_with("Ok("), "{id}: {outcome}");
    }
}

#[test]
fn stored_records_do_not_keep_their_log_entry_in_memory() {
    let mut cluster = Cluster::ready(1);
    let leader = cluster.leader();
    cluster.put(leader, 10);
    cluster.run_ms(10);
    let node = &cluster.nodes[&leader];
    let entry = node.log.entries.iter().map(|entry| &entry.data);
    let inside = |bytes: &Bytes| {
        let mut entries = entry.clone();
        entries.any(|entry| entry.as_ptr_range().contains(&bytes.as_ptr()))
    };
    let record = node.replica.state().keyspace().get(b"key").unwrap();
    assert!(!inside(&record.key) && !inside(&record.value));
}

#[test]
fn members_restart_from_checkpoints() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    cluster.open(leader, 60_000);
    cluster.append_some(follower, 5);
    cluster.run_ms(300);
    for (boot, id) in (2..).zip([1, 2, 3]) {
        cluster.restart_from_checkpoint(NodeId(id), boot, id - 1);
        cluster.run_ms(3_000);
        let leader = cluster.leader();
        cluster.append_some(leader, 2);
        // Let all members catch up, so that none needs entries that the next restart drops.
        cluster.run_ms(300);
    }
    cluster.assert_equal_states();
    assert_eq!(cluster.register(follower), "a".repeat(11));
    let sessions = cluster.nodes[&leader].replica.state().sessions();
    assert_eq!(sessions.len(), 1);
}

#[test]
fn the_log_is_kept_for_a_disconnected_follower() {
    let mut cluster = Cluster::ready(3);
    let (leader, away) = (cluster.leader(), cluster.follower());
    let held = |cluster: &Cluster| {
        let nodes = cluster.nodes.values();
        nodes.map(|node| node.replica.min_matched()).max().unwrap()
    };
    cluster.cut.push(away);
    cluster.run_ms(100);
    let before = held(&cluster);
    let reached = cluster.nodes[&away].replica.status().last;
    assert!(before <= reached);
    cluster.append_some(leader, 10);
    cluster.run_ms(100);
    assert!(held(&cluster) <= reached, "it may need all behind that");
    cluster.cut.clear();
    cluster.run_ms(1_000);
    for node in cluster.nodes.values() {
        let status = node.replica.status();
        assert_eq!(node.replica.min_matched(), status.last);
    }
}

#[test]
fn a_follower_behind_the_compacted_log_does_not_disturb_the_others() {
    let mut cluster = Cluster::ready(3);
    let (leader, away) = (cluster.leader(), cluster.follower());
    cluster.append_some(leader, 3);
    cluster.cut.push(away);
    cluster.run_ms(100);
    let reached = cluster.nodes[&away].replica.state().applied();
    cluster.append_some(leader, 10);
    for node in cluster.nodes.values_mut() {
        // Entries that are not applied are never dropped.
        node.replica.compact_log(u64::MAX);
    }
    cluster.cut.clear();
    cluster.run_ms(3_000);
    let leader = cluster.leader();
    let number = cluster.append(leader, "b");
    cluster.run_ms(1_000);
    assert!(cluster.outcome(leader, number).starts_with("Ok("));
    assert!(cluster.nodes.values().all(|node| node.fatal.is_none()));
    assert_eq!(cluster.nodes[&away].replica.state().applied(), reached);
}

#[test]
fn requests_per_iteration_are_limited_and_the_rest_follow_immediately() {
    let mut member = Member::leading();
    let handle = member.handle.clone();
    let asked = 2 * limits::REQUESTS_PER_TURN_MAX + 1;
    let (reported, received) = mpsc::channel();
    for number in 0..asked {
        let reported = reported.clone();
        let respond: Responder<Register> =
            Box::new(move |response, _| reported.send((number, response.is_ok())).unwrap());
        ask(&handle, node::Request::Read(Query::Barrier), respond).unwrap();
    }
    let mut iterations = 0;
    let mut reported = Vec::new();
    while reported.len() < asked {
        member.iterate();
        iterations += 1;
        reported.extend(received.try_iter());
        assert!(reported.len() <= iterations * limits::REQUESTS_PER_TURN_MAX);
        if iterations < 3 {
            assert!(member.node.wait().is_zero());
        }
    }
    assert!(
        reported
            .into_iter()
            .eq((0..asked).map(|number| (number, true)))
    );
}

#[test]
fn changes_per_iteration_are_limited_and_the_rest_follow_immediately() {
    let mut member = Member::leading();
    let handle = member.handle.clone();
    let (respond, received) = responders();
    let mut sessions = Vec::new();
    for _ in 0..3 {
        // They must not expire while a slow machine binds their keys.
        let open = command::Body::OpenSession(OpenSession {
            ttl_ms: 600_000,
            ..OpenSession::default()
        });
        ask(&handle, node::Request::Command(open.into()), respond()).unwrap();
    }
    while sessions.len() < 3 {
        member.iterate();
        for body in received.try_iter() {
            match body {
                AnswerBody::SessionOpened { session, .. } => sessions.push(session),
                other => panic!("{other:?}"),
            }
        }
    }
    // Two sessions together have more keys than one iteration may delete.
    let keys = limits::CHANGES_PER_TURN_MAX * 3 / 4;
    for session in &sessions {
        let put = |number: usize| Operation {
            operation: Some(operation::Operation::Put(Put {
                key: format!("{session}/{number}").into(),
                value: Bytes::new(),
                lease: session.0,
                ..Put::default()
            })),
        };
        let txn = Txn {
            success: (0..keys).map(put).collect(),
            ..Txn::default()
        };
        ask(
            &handle,
            node::Request::Command(command::Body::Txn(txn).into()),
            respond(),
        )
        .unwrap();
    }
    let mut bound = 0;
    while bound < 3 {
        member.iterate();
        bound += received.try_iter().count();
    }
    for session in &sessions {
        let session_id = session.0;
        let close = command::Body::CloseSession(CloseSession {
            session_id,
            attachment: 0,
        });
        ask(
            &handle,
            node::Request::PriorityCommand(close.into()),
            respond(),
        )
        .unwrap();
    }
    let mut closed = Vec::new();
    while closed.iter().sum::<usize>() < 3 {
        member.iterate();
        closed.push(received.try_iter().count());
        if closed.ends_with(&[2]) {
            assert!(member.node.wait().is_zero());
        }
    }
    closed.retain(|count| *count > 0);
    assert_eq!(closed, [2, 1]);
}

/// Puts the keys `k0`, `k1`, ... in two transactions, since they are too many for one.
fn puts_of_many(keys: usize) -> [command::Body; 2] {
    let put = |number: usize| Operation {
        operation: Some(operation::Operation::Put(Put {
            key: format!("k{number}").into(),
            ..Put::default()
        })),
    };
    [0..keys / 2, keys / 2..keys].map(|numbers| {
        command::Body::Txn(Txn {
            success: numbers.map(put).collect(),
            ..Txn::default()
        })
    })
}

#[test]
fn commands_that_read_many_keys_are_applied_in_separate_iterations() {
    let mut member = Member::leading();
    let handle = member.handle.clone();
    let (respond, received) = responders();
    for puts in puts_of_many(limits::CHANGES_PER_TURN_MAX) {
        ask(&handle, node::Request::Command(puts.into()), respond()).unwrap();
    }
    let mut are_there = 0;
    while are_there < 2 {
        member.iterate();
        are_there += received.try_iter().count();
    }
    // The transaction that compares a single key shares an entry with the previous one.
    for end in ["l", "l", "", "l"] {
        let there = Compare {
            key: "k".into(),
            end: end.into(),
            target: Some(compare::Target::Version(1)),
            ..Compare::default()
        };
        let txn = Txn {
            compares: vec![there],
            ..Txn::default()
        };
        ask(
            &handle,
            node::Request::Command(command::Body::Txn(txn).into()),
            respond(),
        )
        .unwrap();
    }
    let mut counts = Vec::new();
    while counts.iter().sum::<usize>() < 4 {
        member.iterate();
        counts.push(received.try_iter().count());
    }
    counts.retain(|count| *count > 0);
    assert_eq!(counts, [1, 2, 1]);
}

#[test]
fn the_leader_applies_an_expensive_command_only_once_followers_can_apply_it_too() {
    let mut cluster = Cluster::ready(3);
    let leader = cluster.leader();
    let count = limits::ENTRY_KEYS_MAX + 1;
    for puts in puts_of_many(count) {
        cluster.send(leader, puts);
    }
    cluster.run_ms(100);
    let keys = |cluster: &Cluster| {
        let states = cluster
            .nodes
            .iter()
            .map(|(id, node)| (id, node.replica.state()));
        let (its, others): (Vec<_>, Vec<_>) = states.partition(|(id, _)| **id == leader);
        [its, others].map(|states| states.iter().map(|(_, it)| it.keyspace().len()).max())
    };
    assert_eq!(keys(&cluster), [Some(count); 2]);

    let delete = DeleteRange {
        key: "k".into(),
        end: "l".into(),
        previous: false,
    };
    let number = cluster.send(leader, command::Body::DeleteRange(delete));
    let next = cluster.append(leader, "a");
    cluster.settle();
    // One follower may get its entries a little later.
    cluster.boot_us += 3_000;
    cluster.settle();
    assert_eq!(keys(&cluster), [Some(count), Some(1)]);
    assert_eq!(cluster.outcome(leader, number), "none");
    cluster.boot_us += 3_000;
    cluster.settle();
    assert_eq!(keys(&cluster), [Some(1); 2]);
    assert!(cluster.outcome(leader, number).contains("deleted: 4097"));
    assert_eq!(cluster.outcome(leader, next), r#"Ok(Machine(Ok(b"a")))"#);
}

/// Repeats a step until it returns true.
#[expect(clippy::disallowed_methods, reason = "the node reads a real clock")]
fn until(what: &str, mut step: impl FnMut() -> bool) {
    let pause = || thread::sleep(std::time::Duration::from_millis(1));
    assert!((0..20_000).inspect(|_| pause()).any(|_| step()), "{what}");
}

#[test]
fn copies_and_a_checkpoint_take_turns_while_the_log_is_being_saved() {
    let (mut members, follower) = three_members();
    let leads = |member: &&Member| member.handle.status().role == Role::Leader;
    let leader = members.iter().find(leads).unwrap().handle.clone();
    let handle = members[follower].handle.clone();
    until("all members acknowledge", || {
        iterate(&mut members);
        let status = leader.status();
        status.stored.iter().all(|(_, at)| *at == status.last)
    });
    let (before, (respond, _received)) = (handle.status().applied, responders());
    let command = node::Request::Command(letter(b"a").into());
    ask(&leader, command, respond()).unwrap();

    // The follower applies the entry, but its save does not finish.
    let mut save = None;
    members[follower].is_stopped = true;
    let mut iterate_unsaved = || {
        iterate(&mut members);
        let node = &mut members[follower].node;
        save = node.begin_turn().unwrap().or_else(|| save.take());
        node.finish_turn().unwrap();
        handle.status().applied > before
    };
    until("the follower applies", &mut iterate_unsaved);
    handle.want_checkpoint(before + 1);
    let copies = [handle.copy_state(), handle.copy_state()];
    for _ in 0..5 {
        iterate_unsaved();
    }
    if let Some(save) = save {
        members[follower].node.saved(save.run()).unwrap();
    }
    members[follower].is_stopped = false;
    let mut complete = 0;
    until("both copies and the checkpoint are complete", || {
        iterate(&mut members);
        let parts = copies.iter().flat_map(mpsc::Receiver::try_iter);
        complete += parts.filter(|part| matches!(part, Part::Rest(_))).count();
        complete == 2 && handle.checkpoint() > before
    });
}

#[test]
fn large_commands_wait_for_room_while_small_ones_pass() {
    let (mut members, follower) = three_members();
    let handle = members[follower].handle.clone();
    let (respond, received) = responders();
    let put = command::Body::Put(Put {
        key: Bytes::from_static(b"key"),
        // The members run in real time, and megabytes could outlast their timeouts.
        value: vec![0; 20_000].into(),
        ..Put::default()
    });
    let delete = command::Body::DeleteRange(DeleteRange {
        key: Bytes::from_static(b"key"),
        ..DeleteRange::default()
    });
    for body in std::iter::repeat_n(put, 20).chain([delete]) {
        let request = node::Request::Command(body.into());
        ask(&handle, request, respond()).unwrap();
    }
    for _ in 0..3 {
        members[follower].iterate();
    }
    let sent = Vec::from_iter(members[follower].sent.try_iter());
    let forwarded = sent.iter().map(|(_, sent)| match &sent.message {
        Some(peer_message::Message::Forward(forward)) => forward.commands.len(),
        _ => 0,
    });
    // Four puts fill the first window of 64 KiB.
    assert_eq!(forwarded.sum::<usize>(), 4 + 1);

    for (to, message) in sent {
        let from = NodeId(follower as u64 + 1);
        members[to.0 as usize - 1].handle.peer(from, [message]);
    }
    let mut responses = 0;
    until("all responses", || {
        iterate(&mut members);
        responses += received.try_iter().count();
        responses == 21
    });
}

#[test]
fn a_command_of_the_member_itself_does_not_overtake_a_large_one() {
    let mut member = Member::leading();
    let (reported, order) = mpsc::channel();
    // Only calls that wait, such as for a lock, are ever undone.
    let open = |bytes| OpenSession {
        name: "n".repeat(bytes),
        ttl_ms: 60_000,
        ..OpenSession::default()
    };
    let large = std::iter::repeat_n((Caller::Nobody, 20_000), 20);
    let small = [(Caller::Member, 1), (Caller::Nobody, 2)];
    for (caller, bytes) in large.chain(small) {
        let request = node::Request::Command(command::Body::OpenSession(open(bytes)).into());
        let reported = reported.clone();
        let respond = Box::new(move |_, _| reported.send(bytes).unwrap());
        member
            .handle
            .ask_in_flow((caller, None), (request, None), respond)
            .unwrap();
    }
    let mut sizes = Vec::new();
    until("all responses", || {
        member.iterate();
        sizes.extend(order.try_iter());
        sizes.len() == 22
    });
    assert_eq!(sizes[20..], [20_000, 1]);
}

#[test]
fn a_follower_responds_to_its_leader_while_a_large_message_arrives() {
    let (mut members, follower) = three_members();
    let leader = members[follower].handle.status().leader.unwrap();
    let member = &mut members[follower];
    let is_response = |(to, sent): (NodeId, PeerMessage)| match sent.message {
        Some(peer_message::Message::Raft(bytes)) => {
            let message = raft::eraftpb::Message::parse_from_bytes(&bytes).unwrap();
            to == leader && message.msg_type == MessageType::MsgHeartbeatResponse
        }
        _ => false,
    };
    // The leader sends nothing meanwhile.
    for _ in 0..10 {
        member.handle.peer_is_sending(leader);
        until("a response", || {
            member.iterate();
            member.sent.try_iter().any(is_response)
        });
    }
}

#[test]
fn a_copy_whose_receiver_is_gone_makes_way_for_the_next() {
    let (mut members, follower) = three_members();
    let handle = members[follower].handle.clone();
    drop(handle.copy_state());
    let copy = handle.copy_state();
    until("the second copy is complete", || {
        iterate(&mut members);
        copy.try_iter().any(|part| matches!(part, Part::Rest(_)))
    });
}

#[test]
fn commands_that_scan_many_keys_let_later_ones_run_in_between() {
    let mut member = Member::leading();
    let (reported, order) = mpsc::channel();
    let ask = |member: &Member, body: command::Body, is_scan: bool| {
        let reported = reported.clone();
        let respond = Box::new(move |_, _| reported.send(is_scan).unwrap());
        let request = node::Request::Command(body.into());
        ask(&member.handle, request, respond).unwrap();
    };
    let wait_for = |member: &mut Member, count: usize| {
        let mut responses = Vec::new();
        until("all responses", || {
            member.iterate();
            responses.extend(order.try_iter());
            responses.len() == count
        });
        responses
    };
    let keys = limits::ENTRY_KEYS_MAX + 1;
    for key in 0..keys {
        let put = Put {
            key: format!("k{key}").into(),
            ..Put::default()
        };
        ask(&member, command::Body::Put(put), false);
    }
    wait_for(&mut member, keys);
    let scan = Txn {
        compares: vec![Compare {
            key: Bytes::from_static(b"k"),
            end: Bytes::from_static(b"l"),
            ..Compare::default()
        }],
        ..Txn::default()
    };
    for _ in 0..3 {
        ask(&member, command::Body::Txn(scan.clone()), true);
    }
    assert_eq!(wait_for(&mut member, 1), [true]);
    ask(&member, letter(b"a"), false);
    assert_eq!(wait_for(&mut member, 3), [true, false, true]);
}
