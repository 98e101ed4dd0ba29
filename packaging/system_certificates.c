/* system_certificates.c - tells the bundled OpenSSL where this system keeps its certificates.
 *
 * OpenSSL knows only the one path of its build, so the linker redirects its question to this file.
 * tlsCAFile and SSL_CERT_FILE still take precedence. */
#include <stddef.h>
#include <unistd.h>

const char *msg_system_certificates(void) __asm__("__wrap_X509_get_default_cert_file");

const char *msg_system_certificates(void) {
  static const char *const FILES[] = {
      "/etc/ssl/certs/ca-certificates.crt",                /* Debian, Ubuntu, Alpine, Arch */
      "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", /* RHEL, Fedora, Amazon Linux */
      "/etc/pki/tls/certs/ca-bundle.crt",                  /* the older path of those */
      "/etc/ssl/ca-bundle.pem",                            /* SUSE */
  };
  for (size_t i = 0; i < sizeof FILES / sizeof FILES[0]; i++)
    if (access(FILES[i], R_OK) == 0)
      return FILES[i];
  return "/etc/ssl/cert.pem";
}
