/*
 * Makes the static replica-node resolve names only with /etc/hosts and DNS.
 *
 * Even a static glibc loads the modules that /etc/nsswitch.conf names, such as mdns4_minimal,
 * resolve or myhostname. They belong to the glibc of that machine, and abort the process if its
 * version differs from ours.
 */
#include <netdb.h>

#ifdef __GLIBC__
#include <nss.h>

#if !__GLIBC_PREREQ(2, 34)
#error "Before glibc 2.34, a static program cannot resolve names. Build on a newer system."
#endif

__attribute__((constructor)) static void use_only_built_in_resolvers(void) {
    __nss_configure_lookup("hosts", "files dns");
}
#endif
