"""Certificates for a MongoDB server that requires TLS."""

import subprocess
from pathlib import Path

HOST = "one.cluster.test"


def for_cluster(folder):
    """Makes a CA and a certificate for 127.0.0.1 and HOST. Returns the CA's file and the arguments of a Cluster."""

    def openssl(arguments):
        subprocess.run(["openssl", *arguments.split()], cwd=folder, check=True, capture_output=True)

    Path(folder, "names").write_text(f"subjectAltName=IP:127.0.0.1,DNS:{HOST}\n")
    openssl("req -newkey rsa:2048 -nodes -subj /CN=CA -x509 -days 2 -keyout ca.key -out ca.pem")
    openssl("req -newkey rsa:2048 -nodes -subj /CN=server -keyout server.key -out server.csr")
    openssl("x509 -req -in server.csr -CA ca.pem -CAkey ca.key -CAcreateserial -days 2 -extfile names -out server.crt")
    ca, server = f"{folder}/ca.pem", f"{folder}/server.pem"
    Path(server).write_text(Path(folder, "server.key").read_text() + Path(folder, "server.crt").read_text())
    args = ["--tlsMode", "requireTLS", "--tlsCertificateKeyFile", server, "--tlsCAFile", ca]
    return ca, {"options": f"&tls=true&tlsCAFile={ca}", "args": [*args, "--tlsAllowConnectionsWithoutCertificates"]}
