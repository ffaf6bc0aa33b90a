# shellcheck shell=bash disable=SC2154
# The steps for docs/use/accounts.md. They use the functions and variables of embed.sh.

site_with_accounts() {
    echo "== the site with accounts"
    unset "${!REPLICA__@}" DATABASE_URL
    new_project accounts
    add_dependencies docs/use/accounts.md "cargo add sqlx"
    add_dependencies docs/use/how-to.md "--features testing"
    cargo add --dev futures-util tower --features tower/util
    expect_provider aws-lc-rs
    # The tests hash hundreds of passwords.
    printf '[profile.dev.package.argon2]\nopt-level = 2\n' >>Cargo.toml
    rust_blocks docs/use/accounts.md >src/main.rs
    cp "$repo"/docs/use/examples/{passwords,oauth}.rs src
    test_accounts
    cargo clippy --all-targets -- -D warnings
    accounts_outlive_a_node all-to-all
    follow REPLICA__REPLICATION__MODE
    accounts_outlive_a_node primary-backup
}

test_accounts() {
    mkdir -p tests/site
    cp "$repo"/scripts/accounts/*.rs src/{passwords,oauth}.rs tests/site
    {
        sed 's|// Add your other routes here.|.merge(orders::routes()).merge(admin::routes()).merge(handlers::routes(db.clone()))|' \
            src/main.rs
        block docs/use/guide.md 'mod orders'
        echo '#[allow(dead_code)]'
        block docs/use/guide.md 'mod admin'
        echo 'mod handlers; mod provider; mod tests;'
    } >tests/site/main.rs
    cargo test --test site --no-run
    local provider=http://127.0.0.1:${ports}6
    OAUTH_CLIENT_ID=site OAUTH_CLIENT_SECRET=secret OAUTH_AUTH_URL=$provider/authorize \
        OAUTH_TOKEN_URL=$provider/token OAUTH_USERINFO_URL=$provider/userinfo \
        OAUTH_REDIRECT_URL=http://127.0.0.1/oauth/callback \
        timeout $((10 * PATIENCE_SECONDS)) cargo test --test site
}

# visit_as USER NODE PATH [ARGUMENT]…
visit_as() {
    mkdir -p "browsers/$1"
    (cd "browsers/$1" && visit "${@:2}")
}

# accounts_outlive_a_node MODE
accounts_outlive_a_node() {
    echo "== the site with accounts on three nodes, $1"
    local log=$work/accounts-$1.log nodes node user kept=0
    rm -rf users.db browsers
    follow REPLICA__CLUSTER__SEEDS >"$log" 2>&1
    mapfile -t nodes <<<"$(jobs -pr)"
    for node in 1 2 3; do
        wait_for "node $node serves" visit "$node" /health
    done
    grep -q "member of the cluster.*$1" "$log" || fail "the mode is not $1"
    for user in {1..30}; do
        visit_as "$user" $((user % 3 + 1)) /register --data "name=user$user&password=analytical&stay=true"
    done
    "$programs/replica-node" sessions end --user 1 --node "127.0.0.1:${ports}2"
    expect "the user whom the operator has signed out" 401 \
        "$(visit_as 1 1 /account --no-fail --output /dev/null --write-out '%{http_code}')"
    visit_as 1 1 /login --data "name=user1&password=analytical&stay=true"
    kill -KILL "${nodes[2]}"
    for user in {1..30}; do
        # Every second browser was closed, and has only the cookie of "stay signed in".
        ((user % 2)) || sed -i '/-refresh/!d' "browsers/$user/other"
        if [[ $(visit_as "$user" 1 /account) == "Account $user "* &&
            $(visit_as "$user" 2 /account) == "Account $user "* ]]; then
            kept=$((kept + 1))
        fi
    done
    expect "users who are signed in on both other nodes after a crash" 30 "$kept"
    kill "${nodes[0]}" "${nodes[1]}"
    expect_clean_end "${nodes[0]}"
    expect_clean_end "${nodes[1]}"
}
