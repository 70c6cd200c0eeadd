"""What an operator does on purpose, by the guides, and the mistakes that must be harmless. Each gets a node's host."""

import random

from operator_machine import expect_refusal, follow, set_setting, shell


def upgrade(_host):
    follow("operate/upgrade", "Upgrade without a stop")


def renew_certificates(_host):
    follow("operate/upgrade", "Renew the certificates")


def change_setting(_host):
    # The guide adds the first one, and the second makes each time a change.
    set_setting("queue", "key-rate", None)
    set_setting("app", "session-days", random.randint(10, 90))
    set_setting("queue", "replace-after-s", random.randint(600, 9_000))
    follow("operate/upgrade", "Change a setting")


def reboot(host):
    follow("operate/upgrade", "Reboot a host", queue2=host)


def drain(host):
    shell(f"tercet node drain {host}; sleep 20; tercet node undrain {host}")


def take_backup(_host):
    shell("rm -rf backups")
    follow("operate/backup", "Take a backup")


def replace_operator_key(_host):
    follow("operate/leak", "Replace the operator's key pair")


def grow_and_shrink(_host):
    shell("hosts boot queue4")
    follow("operate/nodes", "Add a node")
    follow("operate/nodes", "Remove a node")
    shell("hosts wipe queue4")


def outdated_folder(host):
    """A colleague renews the certificates from the copy of the first day, which has no backups."""
    shell("TERCET_CONTEXTS=colleague tercet cluster bundle first-day")
    expect_refusal(f"ssh {host} tercet install - <first-day/bundles/{host}.bundle", "outdated", "backup-target")


def wrong_settings(host):
    """One is found before the node stops, and the other when it starts."""
    for name, value, words in [("key-rat", 5, "Nothing was changed"), ("audit-log", "/missing/audit", "former files")]:
        set_setting("queue", name, value)
        shell("tercet cluster bundle prod")
        expect_refusal(f"ssh {host} tercet install - <prod/bundles/{host}.bundle", name, words)
        set_setting("queue", name, None)
    shell("tercet cluster bundle prod")


# An operator simply repeats these if an accident interrupts them.
REPEATABLE = [upgrade, renew_certificates, change_setting, reboot, drain, take_backup]
ALL = [*REPEATABLE, replace_operator_key, grow_and_shrink, outdated_folder, wrong_settings]
