//! The public items of all releases. `cargo x compat` compiles this against the current
//! libraries. Add the new items after each release; never remove one. Generic methods cannot be
//! named without their types, so the released examples and tests cover them.
#![allow(deprecated, unused)]

/// Without `_`, a new variant is an error too.
macro_rules! variants {
    ($type:path: $($name:ident)* $(; $rest:tt)?) => {{
        use $type as Type;
        let _ = |value: &Type| match *value { $(Type::$name { .. } => {})* $($rest => {})? };
    }};
}

/// Without `..`, a new field is an error too.
macro_rules! fields {
    ($type:path: $($name:ident)* $(; $rest:tt)?) => {{
        use $type as Type;
        let _ = |Type { $($name: _,)* $($rest)? }: &Type| {};
    }};
}

macro_rules! methods {
    ($type:path: $($name:ident)*) => {{
        use $type as Type;
        $(let _ = Type::$name;)*
    }};
}

fn main() {}

fn since_19bb8b67() {
    {
        use replica::config::{Address, AddressError, ClusterSection, Config, ConfigError,
            CookieSection, EndpointError, Fault, IdentityError, LimitsSection, Memory, NodeName,
            NodeNameError, NodeSection, OpenStoreError, Problem, ReplicationSection, SameSite,
            SessionSection, TokenKeyFile, WithoutMajority, copies, generate_token_key};
    }
    {
        use replica::limits::{COMMIT_TIMEOUT, EVENTS_WAITING_MAX, FLUSH_TIMEOUT, OPEN_TIMEOUT,
            SHARDS, STRANGERS_MAX};
    }
    {
        use replica::operate::{Answer, Request, read_answer};
    }
    {
        use replica::testing::{Browser, cluster};
    }
    {
        use replica::{Ack, AckReport, AttributeKind, AttributeName, Attributes, AuthUser, Codec,
            CommitError, Config, Counter, Csrf, EditError, EndReason, EndedAll, Error,
            FailedRequest, Health, IdPrefix, IntoValue, Json, JsonError, Key, LaneStatus,
            LoginSession, MemberStatus, MeterStatus, NameError, NetworkStatus, OpenError,
            ParseHandleError, PeerStatus, Raw, ReadError, RefreshError, RefreshToken, Refreshed,
            Register, Replica, Result, ServeError, Session, SessionEvent, SessionEventKind,
            SessionEvents, SessionHandle, SessionId, SessionLayer, SessionService, SessionSummary,
            Set, SignIn, StartError, Status, StopError, UserName, WIRE_VERSION, WriteError,
            long_poll, shutdown_signal};
    }
    {
        use replica_stores::{ReplicaStore};
    }
    {
        use session_conformance::{Action, App, Gate, Race, Response, USER, session_conformance};
    }

    variants!(replica::config::Fault: Unreadable TooLong NotUtf8 Syntax TooDeep UnknownKey Refused
        Table Type Missing MissingApp OutOfBounds Name DuplicateAddress NotAMember OtherCertificate
        OtherAddress TooFewMembers FixedMembers DataDir Contradiction Exposed NoKey TooManyKeys
        KeyEncoding ShortKey Identity Start App; _);
    variants!(replica::config::OpenStoreError: InUse Damaged OtherCluster OtherNode UnknownFormat
        Io);
    variants!(replica::config::Memory: Auto Bytes);
    fields!(replica::config::ClusterSection: name seeds expect voters voter_replace_after
        return_within without_majority members; ..);
    fields!(replica::config::CookieSection: name token_name refresh_token_name domain path secure
        same_site; ..);
    fields!(replica::config::LimitsSection: memory outbox_sessions_max frame_bytes_max
        lane_queue_bytes_max lane_inbox_bytes_max connections_max handshakes_max
        handshakes_before_retry repair_interval repair_bytes_per_second; ..);
    fields!(replica::config::NodeSection: listen advertise name zone data_dir drain_grace
        drain_timeout reload_interval; ..);
    fields!(replica::config::ReplicationSection: copies ack ack_timeout; ..);
    variants!(replica::config::SameSite: Lax Strict None);
    fields!(replica::config::SessionSection: idle_timeout anonymous_idle_timeout absolute_timeout
        max_per_user at_max limits token_keys cookie; ..);
    variants!(replica::config::WithoutMajority: Serve Refuse);
    variants!(replica::config::IdentityError: Read Exposed NotPem Unusable UnusableKey KeyMismatch
        Expired NotYetValid OtherAuthority OtherCluster NotANode NotAnOperator NoHolder);
    variants!(replica::config::EndpointError: InUse Listen Hello Tls Random);
    variants!(replica::operate::Request: Status Resize Drain Remove Upgrade Recover; _);
    fields!(replica::testing::Browser: cookies);
    variants!(replica::AttributeKind: Absent Counter Set Register);
    variants!(replica::EditError: Kind Changed Overflow TooManyAttributes TooLarge);
    variants!(replica::EndReason: Logout Forced Rotated MaxSessions Evicted Expired Conflict);
    fields!(replica::NameError: bytes);
    variants!(replica::ServeError: Http Failed Stop; _);
    variants!(replica::CommitError: Unavailable Unknown Full Gone TooLate Refused TooManySessions;
        _);
    variants!(replica::Error: Open Write Read Commit Refresh NoSession NotSignedIn Csrf; _);
    variants!(replica::OpenError: Unavailable NoLayer; _);
    variants!(replica::ReadError: Kind Decode; _);
    variants!(replica::StartError: Config Transport Random Certificate; _);
    variants!(replica::StopError: NotHandedOver NotFlushed; _);
    variants!(replica::WriteError: Refused Name Reserved Encode SignedOut TooMany; _);
    variants!(replica::Ack: Local One Quorum All);
    fields!(replica::AckReport: asked got);
    fields!(replica::SessionEvent: session kind user is_refresh_token; ..);
    variants!(replica::SessionEventKind: Created SignedIn Renewed Ended Expired Lost; _);
    variants!(replica::JsonError: Encode Decode; _);
    variants!(replica::RefreshError: Ended Reused; _);
    fields!(replica::Refreshed: user token label expires; ..);
    variants!(replica::Attributes: Keep Clear);
    fields!(replica::EndedAll: ended report);
    fields!(replica::SessionSummary: handle created last_access label; ..);
    variants!(replica::Health: Starting Unhealthy Ready Degraded Draining; _);
    fields!(replica::MeterStatus: opens_hit opens_fetched opens_unknown opens_ended
        opens_unavailable commits_ok commits_under_replicated commits_ended commits_refused
        commits_full commits_unavailable commits_unknown frames_undecodable violations
        hellos_refused frames_of_strangers messages_dropped cluster_snapshots_refused
        requests_denied sends_full sends_unlinked sends_too_large ids_refused tokens_refused
        edits_unsaved; ..);
    fields!(replica::LaneStatus: frames_sent bytes_sent frames_received bytes_received; ..);
    fields!(replica::NetworkStatus: refused retries datagrams datagrams_stray bytes_received
        datagrams_sent bytes_sent lanes frames_refused certificate_expires revocation_list revoked
        operator_requests operator_requests_refused links_up links_down; ..);
    fields!(replica::MemberStatus: name incarnation address zone leaving version; ..);
    fields!(replica::PeerStatus: name address incarnation reachable error lag_sessions lag_slots
        clock_offset_ms rtt_us; ..);
    fields!(replica::Status: name cluster incarnation health state members epoch generation layouts
        is_in_transition backups backups_possible protocol protocol_possible group voters leader
        raft_problem peers sessions signed_in tombstones bytes bytes_max waiting local_health
        clock_fault wall_ahead_ms counters meters network; ..);
    fields!(replica::FailedRequest: method uri; ..);
    variants!(session_conformance::Race: ParallelWrites WriteDuringSlowRead SignOutDuringSlowWrite
        SignOutDuringSlowRead OldIdAfterSignIn SignInDuringSlowWrite ExpiryDuringSlowWrite);
    fields!(session_conformance::Response: status set_cookies body);
    variants!(session_conformance::Action: Read Write SignIn SignOut);

    methods!(replica::config::ConfigError: problems);
    methods!(replica::config::Problem: key fault);
    methods!(replica::config::Memory: bytes);
    methods!(replica::config::ClusterSection: is_fixed);
    methods!(replica::config::TokenKeyFile: open reload);
    methods!(replica::config::IdentityError: file);
    methods!(replica::config::NodeName: as_str);
    methods!(replica::config::Address: host port);
    methods!(replica::config::Config: identity token_keys check_start keys node cluster replication
        session tls revocation limits);
    methods!(replica::operate::Request: to_bytes);
    methods!(replica::testing::Browser: signed_in with_session get send);
    methods!(replica::AttributeName: from_static as_str);
    methods!(replica::SessionId: BYTES PREFIX_BYTES from_random with_prefix has_prefix_of to_cookie
        key);
    methods!(replica::UserName: key as_str);
    methods!(replica::Config: identity token_keys check_start keys node cluster replication session
        tls revocation limits);
    methods!(replica::Ack: asked);
    methods!(replica::AckReport: is_reached);
    methods!(replica::Replica: local local_with start open open_for_login new_session name config
        local_addr ready failed stop events namespace cookie create_refresh_token refresh
        end_refresh_token is_signed_out derive_key sessions_of end_all end_one open_one health
        metrics status holds advance_clock serve);
    methods!(replica::Session: save until_ended set_idle_timeout set_absolute_timeout set_label
        handle count names add reset user require_user is_signed_in sign_in renew sign_out_others
        sign_out do_not_prolong discard set_ack_level exists is_available ended created expires id
        token csrf_token check_csrf from_extensions);
    methods!(replica::SessionEvent: id);
    methods!(replica::SessionEvents: next);
    methods!(replica::Counter: new);
    methods!(replica::RefreshToken: secret handle);
    methods!(replica::SignIn: new attributes persistent remember idle_timeout absolute_timeout);
    methods!(replica::Health: is_ready);
    methods!(replica::FailedRequest: accepts encoded_path);
    methods!(replica::SessionLayer: new session_header);
    methods!(replica_stores::ReplicaStore: new with_user_entry);
    methods!(session_conformance::Race: ALL requirement);
    methods!(session_conformance::Action: of);
    methods!(session_conformance::Gate: pass);
}

fn since_83c7cfb5() {
    use replica::config::{AtMax, ClusterName, Copies, Corruption, Identity, PersistenceSection,
        RespAddress, RespSection, RevocationPaths, SessionLimits, TlsPaths, TokenKeys,
        generate_secret, local_address, operator_from_env};
    use replica::operate::{Holding, SLOTS, SessionCount, SessionRequest, describe_holdings};
    use replica::{IssueError, Kind, Name, ParseIdError, PersistenceStatus, Report, SessionKey, User};
    use replica_stores::{StoreInnerService, StoreLayer, StoreMiddleware, StoreMiddlewareService,
        StoreService};

    variants!(replica::config::AtMax: EndOldest Refuse);
    variants!(replica::config::Copies: All Count);
    variants!(replica::config::Corruption: Database MissingRecord ChangedRecord LogGap LogOrder
        LogTooShort OldVote RolledBack);
    variants!(replica::config::Fault: WeakSecret NoSecret NoSecretFile Issue FolderInUse; _);
    variants!(replica::config::RespAddress: Tcp Unix);
    variants!(replica::operate::Request: Sessions; _);
    variants!(replica::IssueError: Certificate Identity Read NotAnAuthority ListFull);
    variants!(replica::JsonError: NotFinite; _);
    variants!(replica::StopError: NotLogged; _);
    variants!(replica::WriteError: Unreadable; _);

    fields!(replica::config::CookieSection: partitioned; ..);
    fields!(replica::config::PersistenceSection: dir max_age; ..);
    fields!(replica::config::RespSection: listen password_file final_names discard connections_max
        buffers_bytes_max; ..);
    fields!(replica::config::RevocationPaths: given kept);
    fields!(replica::config::SessionLimits: attributes_max session_bytes_max);
    fields!(replica::config::TlsPaths: ca cert key);
    fields!(replica::PersistenceStatus: bytes syncs compactions failures problem; ..);
    fields!(replica::Status: persistence; ..);

    methods!(replica::config::Identity: load in_memory name cluster paths check_revocations
        check_not_revoked check_authority);
    methods!(replica::config::ReplicationSection: describe_mode);
    methods!(replica::config::TokenKeys: new sign verify derive derive_from_each);
    methods!(replica::Config: from_env load_if_alone has_secret operator_identity try_start
        persistence resp resp_password);
    methods!(replica::Replica: start_alone end_successor_of);
    methods!(replica::Session: continue_from);
    methods!(replica::SessionKey: BYTES prefix is_user any_user prefix_range slot);
    methods!(replica::Status: to_json);
    methods!(replica_stores::ReplicaStore: middleware);
    methods!(replica_stores::StoreMiddleware: with_cookie_name);
    let _ = replica::Replica::health_routes_at::<()>;
    let _ = replica::Replica::live_routes_at::<()>;
}

fn release_86ca96ba() {
    use replica::{SameOriginService, reserved};
    use replica::config::operator_from_env;

    variants!(replica::config::WithoutAllLogs: SetAside Restore; _);

    fields!(replica::config::PersistenceSection: without_all_logs; ..);
    fields!(replica::config::ReplicationSection: ack_required; ..);
    fields!(replica::config::RespRedis: setting url has_keys_at_first; ..);
    fields!(replica::config::RespSection: wait_max key_bytes_max redis; ..);
    fields!(replica::MemberStatus: has_log; ..);
    fields!(replica::RefusalStatus: message count last; ..);
    fields!(replica::RestoreStatus: is_running sessions missing_logs wait_s; ..);
    fields!(replica::Status: pending_replication resp_refusals restore; ..);

    methods!(replica::Config: warnings);
    methods!(replica::Error: grpc_code);
    methods!(replica::Replica: restore_without_missing_logs);
    methods!(replica::SameOriginLayer: new trust);
    methods!(replica::SessionLayer: keep_user_across_sites);
    methods!(replica::testing::Browser: signed_in);
    methods!(replica_stores::ReplicaStore: with_spare_cookies with_strict_logins);
}

fn release_80bcff4c() {
    use replica::config::{EffectiveSetting, MaxmemoryPolicy, Program};
    use replica::operate::{Change, EndedEverybody, Everybody, PortKeys, merge_ends};
    use replica::{Risk, RiskKind};

    variants!(replica::config::MaxmemoryPolicy: Noeviction VolatileLru; _);
    variants!(replica::config::Program: Application PlainNode OtherNode; _);
    variants!(replica::operate::PortKeys: Delete Keep);
    variants!(replica::operate::Request: CountEverybody HasPort EndEverybody AwaitEverybody; _);
    variants!(replica::operate::SessionRequest: EndedOfUser EndedByName; _);
    variants!(replica::RiskKind: Certificate Persistence NoQuorum Seeds MemoryFull UsersEvicted
        CopiesWithoutRoom TooSmall FewCopies MissingNodes UnevenZones SettingsDiffer RedisMove
        Unavailable LastCopy NoRoom Unsettled; _);

    fields!(replica::config::EffectiveSetting: key value source; ..);
    fields!(replica::config::RespSection: maxmemory_policy scripts flushdb; ..);
    fields!(replica::operate::Change: detail sessions keys; ..);
    fields!(replica::operate::EndedEverybody: ended deleted_keys problems; ..);
    fields!(replica::operate::Everybody: sessions keys; ..);
    fields!(replica::MemberStatus: release bytes bytes_max; ..);
    fields!(replica::Risk: kind message; ..);
    fields!(replica::Status: risks stop_risks differing_settings ends; ..);

    methods!(replica::config::RespSection: evicts_keys);
    methods!(replica::operate::Change: new finish);
    methods!(replica::Config: effective_settings effective_setting for_program program);
    methods!(replica::FailedRequest: encoded_page);
    methods!(replica::Replica: count_everybody end_everybody example_closed
        has_ended_everybody_since create_rolling_refresh_token);
    methods!(replica::RiskKind: label);
    methods!(replica::Session: discard_except_sign_out make_rolling);
    methods!(replica::SessionLayer: prolong_on_every_request without_spare_cookies);
    methods!(replica::SignIn: remember_rolling);
    methods!(replica_stores::ReplicaStore: with_rolling_sessions);
    let _ = |session: &replica::Session, key: replica::Register<u64>| session.take(key);
}

fn release_ade21ec6() {
    variants!(replica::config::Program: NodeWithoutVisitors; _);
    variants!(replica::operate::Request: Forget; _);

    fields!(replica::config::CookieSection: route_name; ..);
    fields!(replica::Status: lost_nodes; ..);

    methods!(replica::keyspace::Keyspace: begin_script begin_transaction block_writes_if_final
        end_planned_expiry expire_if_same_record for_clients forget_expected_expiries
        get_with_record_id is_write_blocked take_turns);
    methods!(replica::operate::PortOperators: new answer);
    methods!(replica::Replica: route_cookie);
}

fn release_f4f03e19() {
    use replica::config::{node_for_operator, operator_from};

    methods!(replica::keyspace::Keyspace: confirm_edits for_command has_missed_turn taking_over_if);
    methods!(replica::Replica: warn_without_drain);
    let _ = |replica: &replica::Replica| replica.spawn(async {});
}

async fn release_8ea3c3eb<S: Send + Sync>(parts: &mut axum::http::request::Parts, state: &S) {
    use axum::extract::{FromRequestParts, OptionalFromRequestParts};
    use replica::AuthUser;

    fn is_extraction(_: impl Future<Output = replica::Result<AuthUser>> + Send) {}
    is_extraction(AuthUser::from_request_parts(parts, state));
}

async fn release_0982e028(parts: &mut axum::http::request::Parts, name: &replica::UserName) {
    use axum::extract::FromRequestParts;
    use replica::AuthUser;

    let _: fn(&replica::Error) -> axum::http::StatusCode = replica::Error::status;
    let _ = <Option<AuthUser> as FromRequestParts<()>>::from_request_parts(parts, &()).await;
    let _ = format!("{name}");
}

fn release_f057c484(sign_in: replica::SignIn, session: &replica::Session) {
    let _: replica::SignIn = sign_in.stamp("text").stamp(b"bytes");
    let _: Result<(), replica::Error> = session.check_stamp("text");
    let (): () = session.change_stamp("text");
}

fn release_244c1b34() {
    fields!(replica::config::ClusterSection: withdraw_when_split; ..);
    methods!(replica::Replica: is_minority);
}

/// The documentation hides these, but they were released.
async fn keyspace(keys: &replica::keyspace::Keyspace, key: replica::keyspace::Key<'_>) {
    methods!(replica::keyspace::Keyspace: add_decimal add_integer add_members append count_own_keys
        counts delete delete_if_equal discard expire expire_life get get_and_delete get_and_expire
        get_and_set get_with_life hash hash_remove hash_set hash_values holds_keys increment
        is_member is_sealed is_upgraded kind may_hold members messages peek publish remove_members
        remove_scores rename scan score scores seal_if_final set set_scores shared_lock summary
        take_turn ttl used_databases with_stopped_clock);
    if let Ok(mut turn) = keys.take_turn(key).await {
        turn.keep().await;
        turn.finish();
    }
    keys.visit_hash(key, |_name, _value| {}).await.ok();
    if let Ok(turns) = keys.take_turns(&[key]).await {
        let mut batch = keys.begin_script(turns);
        batch.keys();
        batch.keep_new_keys().await.ok();
        if batch.keep_turns().await {
            batch.finish().await.ok();
        } else {
            batch.abort().await;
        }
    }
}
