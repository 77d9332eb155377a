"""A client whose token comes from a file or a function treats a refused secret like an outage."""

import asyncio
import itertools
import tempfile
import unittest
from pathlib import Path

import chorale

from .test_core import POSITION, SILENCE, Script, answer, batch, error, frames, message, record, stored, stream

CODES = "UNAUTHENTICATED", "TOKEN_EXPIRED"
LEASED = dict(event="leased", slot=0, slots=1, key_levels=0, lease=1, filters=["**"], seq=0, position=POSITION)


class RefusedTokenTest(unittest.TestCase):
    def test_a_call_asks_the_source_again(self):
        for code in CODES:
            tokens, waits = iter(["old", None, "new"]), []  # None counts as a failure of the function
            script = Script(self, [error(401, code), answer({})], token=tokens.__next__, on_wait=waits.append)
            script.client.status()
            self.assertEqual(script.sent("Authorization"), ["Bearer old", "Bearer new"])
            self.assertEqual(waits[0].reason, "outage")
            self.assertIn("refuses the token: " + code, str(waits[0].error))

    def test_a_publisher_keeps_its_number_while_the_file_is_late(self):
        def renew(_):
            file.write_text("new")
            return error(401, "UNAUTHENTICATED")

        file = Path(self.enterContext(tempfile.TemporaryDirectory()), "token")
        file.write_text("old")
        opened = answer(dict(instance=0, last_number=4))
        script = Script(self, [opened, opened, *[error(401, "UNAUTHENTICATED")] * 3, renew, stored(9)], token_file=file)
        self.assertEqual(asyncio.run(script.aio.publisher(producer="p").publish("a", "")).seq, 9)
        self.assertEqual((script.sent("Number"), script.sent("Authorization")[-1]), (["5"] * 5, "Bearer new"))

    def test_a_subscription_continues(self):
        revoked = dict(event="error", code="UNAUTHENTICATED", message="rotated")
        responses = [stream(message(1), revoked), *[error(401, "UNAUTHENTICATED")] * 3, stream(message(2), after=1)]
        subscription = Script(self, responses, token=lambda: "t", give_up_after=0).client.subscribe("**")
        self.assertEqual([next(subscription).seq for _ in "12"], [1, 2])

    def test_a_consumer_continues_and_blames_no_message(self):
        def respond(request):
            kind = request.split("/")[2].partition("?")[0]
            if next(attempts[kind]) < 3:
                return error(401, "UNAUTHENTICATED")
            if kind == "join":
                return frames(dict(event="joined", cluster_id="c"), LEASED), SILENCE
            if kind == "messages":
                return stream(batch(record(1), position=POSITION)), SILENCE
            consumer.stop()
            return answer({})

        attempts = {kind: itertools.count() for kind in ("join", "messages", "commit")}
        client = Script(self, itertools.repeat(respond), token=lambda: "t").client
        consumer = client.consumer("g", "**", dead_letter="dead", attempts=1, timeout=600)
        consumer.run(lambda _: chorale.Message("out"))
        self.assertEqual((consumer.stats, next(attempts["commit"])), (chorale.ConsumerStats(1, 0, 0), 4))

    def test_giving_up_names_the_refusal(self):
        for code in CODES:
            client = Script(self, [error(401, code)] * 2, token=lambda: "t", give_up_after=0).client
            self.assertRaisesRegex(chorale.UnavailableError, f"refuses the token: {code}$", client.publish, "a", "")

    def test_refusals_that_no_new_token_is_expected_to_end(self):
        for response, token in (
            *((error(401, code), "fixed") for code in CODES),
            (error(403, "DENIED"), lambda: "t"),
            (error(401, "CERTIFICATE_REVOKED"), lambda: "t"),
            (b"HTTP/1.1 401 X\r\n\r\nfrom a proxy", lambda: "t"),
        ):
            self.assertRaises(chorale.DeniedError, Script(self, [response, answer({})], token=token).client.status)
