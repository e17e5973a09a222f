/* Linked into the static programs (scripts/package.sh): host names are looked up in /etc/hosts and by DNS, which glibc
 * has built in since 2.34. For any other source in nsswitch.conf (myhostname, resolve, mdns4) it would load the host's
 * module, and with it a second C library, which must be of the very version that the program was linked with. */
#include <nss.h>

__attribute__((constructor)) static void look_up_without_modules(void) {
    __nss_configure_lookup("hosts", "files dns");
}
