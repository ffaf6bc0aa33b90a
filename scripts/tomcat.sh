#!/usr/bin/env bash
# Builds and tests Tomcat's session manager with Maven, and compiles it for Tomcat 9. It needs no
# network and no node.
set -euo pipefail
cd "$(dirname "$0")/.."

readonly PACKAGES=(maven junit5 libsurefire-java libmaven-{compiler,jar,resources}-plugin-java
    libtomcat{9,10}-java)

if ! command -v javac >/dev/null || ! dpkg --status "${PACKAGES[@]}" >/dev/null; then
    echo "error: a package is missing. Run: apt-get install default-jdk-headless ${PACKAGES[*]}" >&2
    exit 1
fi

version=$(sed -n '/^\[workspace.package\]/,/^$/s/^version = "\(.*\)"$/\1/p' Cargo.toml)
target=$PWD/crates/tomcat/target
rm -rf "$target"
# The optimising compiler costs a short build more than it saves.
MAVEN_OPTS="-XX:TieredStopAtLevel=1 ${MAVEN_OPTS:-}" mvn --batch-mode --file crates/tomcat \
    --offline -Pdebian -Dmaven.repo.local=/usr/share/maven-repo package
scripts/packaging/tomcat.sh "$target/replica-tomcat-$version-tomcat9.jar" /usr/share/java/tomcat9

cd "$target"
for file in *.jar; do
    jar --extract --file "$file" META-INF/MANIFEST.MF
    if ! grep -qxF "Implementation-Version: $version"$'\r' META-INF/MANIFEST.MF; then
        echo "error: $file lacks the version $version. Set it in crates/tomcat/pom.xml." >&2
        exit 1
    fi
done
