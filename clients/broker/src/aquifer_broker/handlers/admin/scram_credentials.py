"""DescribeUserScramCredentials and AlterUserScramCredentials (KIP-554)."""

from collections import Counter
from collections.abc import Sequence
from operator import attrgetter
from typing import Final

from aquifer_core.cluster_metadata.access import AccessChange, ScramCredential
from aquifer_core.errors import AquiferError, InvalidRequestError
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.admin.acls import failure_of
from aquifer_broker.handlers.authorization.changes import SCRAM_MECHANISMS
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.entities import ErrorFields, no_error
from aquifer_broker.protocol.messages.requests import (
    AlterUserScramCredentialsRequest,
    DescribeUserScramCredentialsRequest,
    ScramCredentialDeletion,
    ScramCredentialUpsertion,
)
from aquifer_broker.protocol.messages.responses import (
    AlterUserScramCredentialsResponse,
    CredentialInfo,
    DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
)
from aquifer_broker.security.components import Security
from aquifer_broker.security.users import scram_credential

_NUMBERS: Final = {name: number for number, name in SCRAM_MECHANISMS.items()}
_DUPLICATE: Final[ErrorFields] = {
    "error_code": ErrorCode.duplicate_resource,
    "error_message": "name each user once per request",
}
_NOT_FOUND: Final[ErrorFields] = {
    "error_code": ErrorCode.resource_not_found,
    "error_message": "no such credential is stored",
}
_UNSUPPORTED: Final[ErrorFields] = {
    "error_code": ErrorCode.unsupported_sasl_mechanism,
    "error_message": "use SCRAM-SHA-256 or SCRAM-SHA-512",
}


class ScramCredentialHandlers:
    """Serves v0 of both APIs. They work without a SASL listener, so that users can be created first."""

    def __init__(self, security: Security) -> None:
        self._cache = security.cache
        self._configured_users = security.users.values()

    async def describe(
        self, call: Call[DescribeUserScramCredentialsRequest]
    ) -> DescribeUserScramCredentialsResponse:
        """Lists the mechanisms and iterations of the named users, or of all stored users."""
        try:
            state = await self._cache.latest()
        except AquiferError as error:
            return {**failure_of(error), "results": ()}
        infos_by_user: dict[str, list[CredentialInfo]] = {}
        for credential in sorted(state.credentials, key=attrgetter("name", "mechanism")):
            infos_by_user.setdefault(credential.name, []).append(
                {"mechanism": _NUMBERS[credential.mechanism], "iterations": credential.iterations}
            )
        named_users = [user.name for user in call.body.users or ()]
        times_requested = Counter(named_users or list(infos_by_user))

        def described(name: str) -> DescribeUserScramCredentialsResult:
            if times_requested[name] > 1:
                return {**_DUPLICATE, "user": name, "credential_infos": ()}
            if name not in infos_by_user:
                return {**_NOT_FOUND, "user": name, "credential_infos": ()}
            return {**no_error(), "user": name, "credential_infos": infos_by_user[name]}

        return {**no_error(), "results": list(map(described, times_requested))}

    async def alter(
        self, call: Call[AlterUserScramCredentialsRequest]
    ) -> AlterUserScramCredentialsResponse:
        """Adds and deletes credentials in one write, and returns a result for each user.

        A user whose change is invalid, or who is named more than once, gets an error and is left
        unchanged.
        """
        changes: Sequence[ScramCredentialDeletion | ScramCredentialUpsertion]
        changes = (*call.body.deletions, *call.body.upsertions)
        counts = Counter(change.name for change in changes)
        failures: dict[str, ErrorFields] = {
            change.name: _UNSUPPORTED
            for change in changes
            if change.mechanism not in SCRAM_MECHANISMS
        }
        failures |= {name: _DUPLICATE for name, count in counts.items() if count > 1}
        added = []
        for upsertion in call.body.upsertions:
            try:
                if upsertion.name not in failures:
                    added.append(self._credential(upsertion))
            except InvalidRequestError as error:
                failures[upsertion.name] = {
                    "error_code": ErrorCode.unacceptable_credential,
                    "error_message": str(error),
                }
        removed = {
            (deletion.name, SCRAM_MECHANISMS[deletion.mechanism])
            for deletion in call.body.deletions
            if deletion.name not in failures
        }
        try:
            credentials = (await self._cache.refresh()).credentials
            stored = {(credential.name, credential.mechanism) for credential in credentials}
            await self._cache.alter(
                AccessChange(added_credentials=added, removed_credentials=sorted(removed & stored))
            )
            # A client that retries a deletion takes "not found" for success. But the first attempt
            # may not have reached the bucket, from which a lost database is rebuilt. `alter` waits
            # for the bucket, so "not found" is answered only after it has succeeded.
            failures |= {name: _NOT_FOUND for name, _ in removed - stored}
        except AquiferError as error:
            failures = dict.fromkeys(counts, failure_of(error)) | failures
        return {"results": [{**failures.get(name, no_error()), "user": name} for name in counts]}

    def _credential(self, requested: ScramCredentialUpsertion) -> ScramCredential:
        """Returns the credential to store for an upsertion, or raises `InvalidRequestError`."""
        name, mechanism = requested.name, SCRAM_MECHANISMS[requested.mechanism]
        if any(users.verifier(name, mechanism) for users in self._configured_users):
            raise InvalidRequestError(
                "the user is defined in the broker's users file or JAAS setting; change it there"
            )
        credential = scram_credential(
            name, mechanism, requested.salt, requested.iterations, requested.salted_password
        )
        credential.validate()
        if len(requested.salted_password) != len(credential.stored_key):
            raise InvalidRequestError(f"the salted password is not a {mechanism} hash")
        return credential
