"""A replica set whose members and clients reach each other only through the proxies."""

import contextlib
import os
from multiprocessing.managers import BaseManager

from harness import HOUR_MS, mongod, until
from mongod_cluster import die_with_parent
from proxy import Proxies

PATIENCE_S = 180


class ProxyProcess(BaseManager):
    """Every message waits for the proxies, so they get a process and a session of their own, as the servers do."""

    @staticmethod
    def prepare():
        os.setsid()
        die_with_parent()


ProxyProcess.register("Proxies", Proxies)


class Network(mongod.Cluster):
    """The set's configuration names the proxies, so nobody learns a member's own address.

    Only `elect` starts an election, so an isolated primary stays primary until the network heals.
    """

    def __init__(self):
        self.process = ProxyProcess()
        self.process.start(ProxyProcess.prepare)
        super().__init__(nodes=3)
        self.proxies = self.process.Proxies()

    def initiate(self):
        self.hosts = [self.proxies.add(node.port) for node in self.nodes]
        members = [{"_id": i, "host": host} for i, host in enumerate(self.hosts)]
        settings = {"electionTimeoutMillis": HOUR_MS, "heartbeatIntervalMillis": 500}
        with self.nodes[0].admin() as admin:
            admin.run("admin", {"replSetInitiate": {"_id": self.set_name, "members": members, "settings": settings}})
        self.until_healthy(PATIENCE_S)
        self.elect(self.nodes)

    def stop(self):
        super().stop()
        self.process.shutdown()

    def uri_of(self, client):
        return f"mongodb://{','.join(self.hosts)}/?replicaSet={self.set_name}&appName=client-{client}"

    def attempt(self, node, command):
        """Runs a command on a member without its proxy. The result is None if the member refuses it."""
        with node.admin() as admin, contextlib.suppress(mongod.CommandError):
            return admin.run("admin", {command: 1})

    def elect(self, candidates):
        """Makes one of the candidates primary. A candidate loses if another has more of the oplog."""
        until(lambda: any(self.attempt(node, "replSetStepUp") for node in candidates), PATIENCE_S)
        until(lambda: any(self.hello(node).get("isWritablePrimary") for node in candidates), PATIENCE_S)

    def last_write(self, node):
        """Returns the position of the last write in the member's oplog."""
        with node.admin() as admin:
            [entry] = admin.find("local", "oplog.rs", {"op": {"$ne": "n"}}, sort={"$natural": -1}, limit=1)
        return entry["ts"]["$timestamp"]["t"], entry["ts"]["$timestamp"]["i"]

    def rollback_id(self, node):
        """Returns a number that grows whenever the member rolls writes back."""
        return until(lambda: self.attempt(node, "replSetGetRBID"), PATIENCE_S)["rbid"]
