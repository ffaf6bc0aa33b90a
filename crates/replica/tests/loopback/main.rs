//! Nodes in one process over real QUIC, tested as a browser behind a load balancer uses them.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod active_users;
mod agreed;
mod busy_application;
mod caching;
mod callbacks;
mod cluster;
mod cookie_settings;
mod cookies;
mod cross_site;
mod devices;
mod endings;
mod failed_requests;
mod full;
mod grpc;
mod handles;
mod id_changes;
mod invalid_input;
mod keyspace;
mod log;
mod login;
mod logout;
mod messages;
mod metrics;
mod model;
mod namespaces;
mod nodes;
mod persistence;
mod phones;
mod plain_hyper;
mod refused_cookies;
mod remember;
mod repeats;
mod replaced_ids;
mod routes;
mod same_origin;
mod stamps;
mod streams;
mod support;
mod tenants;
mod users;
mod values;
mod web;
mod withdrawn;
mod writes;
