#!/bin/sh
# Usage: tomcat.sh FILE
#
# Builds Tomcat's session manager as the jar FILE. `cargo x dist`, the tests and the benchmark all
# build it here. CATALINA_HOME names a Tomcat 10.1; the default is Debian's.
set -eu
file=${1:?usage: tomcat.sh FILE}
root=$(dirname "$0")/../..
tomcat=${CATALINA_HOME:-/usr/share/tomcat10}

if ! command -v javac >/dev/null || [ ! -f "$tomcat/lib/catalina.jar" ]; then
    echo "error: the jar needs a JDK 17 or later, and Tomcat 10.1 in $tomcat or CATALINA_HOME." \
        "On Debian: apt-get install default-jdk-headless tomcat10-common" >&2
    exit 1
fi

class_path=$tomcat/bin/tomcat-juli.jar
for library in catalina servlet-api tomcat-api tomcat-coyote tomcat-util; do
    class_path=$class_path:$tomcat/lib/$library.jar
done
classes=$(mktemp -d)
trap 'rm -rf "$classes"' EXIT
javac -Xlint:all -Werror --release 17 -d "$classes" --class-path "$class_path" \
    "$root"/crates/tomcat/src/replica/tomcat/*.java
mkdir "$classes/META-INF"
cp "$root/LICENSE-APACHE" "$root/LICENSE-MIT" "$classes/META-INF"
jar --create --file "$file" -C "$classes" .
