#!/bin/sh
# Usage: tomcat.sh FILE [TOMCAT]
#
# Builds Tomcat's session manager as the jar FILE. `cargo x dist`, the tests and the benchmark all
# build it here. TOMCAT is the folder of a Tomcat 9, 10.1 or 11, or what the names of Debian's jars
# begin with, such as /usr/share/java/tomcat9. The default is CATALINA_HOME, or Debian's Tomcat 10.1.
# A jar that is built for 10.1 or 11 runs on both. Unlike `mvn package`, this needs only a JDK.
set -eu
file=${1:?usage: tomcat.sh FILE [TOMCAT]}
tomcat=${2:-${CATALINA_HOME:-/usr/share/tomcat10}}
root=$(dirname "$0")/../..

if [ -f "$tomcat/lib/catalina.jar" ]; then
    servlet_api=$tomcat/lib/servlet-api.jar
    class_path=$tomcat/bin/tomcat-juli.jar
    for library in catalina tomcat-api tomcat-coyote tomcat-util; do
        class_path=$class_path:$tomcat/lib/$library.jar
    done
else
    servlet_api=$tomcat-servlet-api.jar
    class_path=$tomcat-juli.jar
    for library in catalina api coyote util; do
        class_path=$class_path:$tomcat-$library.jar
    done
fi
if ! command -v javac >/dev/null || [ ! -f "$servlet_api" ]; then
    echo "error: the jar needs a JDK 11 or later, and a Tomcat in $tomcat. On Debian:" \
        "apt-get install default-jdk-headless tomcat10-common libtomcat9-java" >&2
    exit 1
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/sources" "$work/classes/META-INF"
# Tomcat 9 has the Servlet API under its earlier name.
package=jakarta
if jar --list --file "$servlet_api" | grep -q '^javax/servlet/'; then
    package=javax
fi
for source in "$root"/crates/tomcat/src/main/java/replica/tomcat/*.java; do
    sed "s/^import jakarta\./import $package./" "$source" >"$work/sources/${source##*/}"
done
# Tomcat's jars name annotations and further jars that only its own build has.
javac -Xlint:all,-classfile,-path -Werror -encoding UTF-8 --release 11 -d "$work/classes" \
    --class-path "$class_path:$servlet_api" "$work"/sources/*.java
cp "$root/LICENSE-APACHE" "$root/LICENSE-MIT" "$work/classes/META-INF"
version=$(sed -n 's|^  <version>\(.*\)</version>$|\1|p' "$root/crates/tomcat/pom.xml")
printf 'Implementation-Title: replica-tomcat\nImplementation-Version: %s\n' "$version" >"$work/manifest"
jar --create --file "$file" --manifest "$work/manifest" -C "$work/classes" .
