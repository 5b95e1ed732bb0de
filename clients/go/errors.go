package conclave

import (
	"errors"
	"fmt"
	"net/http"
	"strings"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Reason is the stable name of an error, for use with [errors.Is]. Reasons without a constant
// match too: errors.Is(err, conclave.Reason("INVALID_UPGRADE")).
type Reason string

func (r Reason) Error() string { return string(r) }

// Reasons that the cluster reports.
const (
	ErrLockHeld         Reason = "LOCK_HELD"
	ErrNotHolder        Reason = "NOT_HOLDER"
	ErrQueueFull        Reason = "QUEUE_FULL"
	ErrOutOfBounds      Reason = "OUT_OF_BOUNDS"
	ErrNotExpected      Reason = "NOT_EXPECTED"
	ErrPermissionDenied Reason = "PERMISSION_DENIED"
	ErrLoginNeeded      Reason = "LOGIN_NEEDED"
	// ErrDependencyCycle means that jobs could wait for each other. The metadata names the "batch".
	ErrDependencyCycle Reason = "DEPENDENCY_CYCLE"
	// ErrKeyOfDeadJob means that a dead job, the metadata's "job", has the key of a put. Redrive or cancel that job, or
	// use [NewJob.Replace]. It also matches [ErrInvalid].
	ErrKeyOfDeadJob Reason = "KEY_OF_DEAD_JOB"
	// ErrUnknownBatch means that a job awaits the metadata's "batch", which has no jobs; see [NewJob.AllowEmpty]. It
	// also matches [ErrInvalid].
	ErrUnknownBatch Reason = "UNKNOWN_BATCH"
	// ErrNameInUse means that a schedule of the metadata's "queue" has that name.
	ErrNameInUse Reason = "NAME_IN_USE"
	// ErrNotTransferable means that the election has no leader, or one that cannot be asked to step down.
	ErrNotTransferable Reason = "NOT_TRANSFERABLE"
	// ErrNoSuccessor means that a transfer has no target, or an ambiguous or blocked one, or that
	// a drain would leave no member.
	ErrNoSuccessor        Reason = "NO_SUCCESSOR"
	ErrTransferInProgress Reason = "TRANSFER_IN_PROGRESS"
	// ErrTransferFailed means that the term is over, but another candidate leads, or none. For a drain,
	// it means that the value was resumed.
	ErrTransferFailed Reason = "TRANSFER_FAILED"
	// ErrTimestampTooOld means that the safe point has passed a timestamp. The metadata has the "safe_point".
	ErrTimestampTooOld Reason = "TIMESTAMP_TOO_OLD"
	// ErrUpgradeUnfinished means that the servers are too old for this client, or for the request. It had no effect.
	ErrUpgradeUnfinished Reason = "UPGRADE_UNFINISHED"
)

// Reasons that match a family of errors.
const (
	// ErrInvalid matches every invalid request or configuration. Nothing was changed.
	ErrInvalid Reason = "INVALID_ARGUMENT"
	// ErrSessionLost matches every end of a session: expired, closed, revoked or superseded.
	ErrSessionLost Reason = "SESSION_LOST"
)

// Reasons why a grant or a claim ended; see [context.Cause].
const (
	ErrSessionExpired Reason = "SESSION_EXPIRED"
	ErrSessionClosed  Reason = "SESSION_CLOSED"
	ErrSessionRevoked Reason = "SESSION_REVOKED"
	// ErrForced has the operator's reason as its message.
	ErrForced     Reason = "FORCED"
	ErrKeyDeleted Reason = "KEY_DELETED"
	// ErrReleased means that the holder itself gave the grant up.
	ErrReleased        Reason = "RELEASED"
	ErrClaimLost       Reason = "STALE_CLAIMS"
	ErrAttemptTimedOut Reason = "ATTEMPT_TIMED_OUT"
	ErrWorkerStopped   Reason = "WORKER_STOPPED"
)

// Reasons why a job has no result.
const (
	// ErrJobDead has the job's last error as its message.
	ErrJobDead      Reason = "JOB_DEAD"
	ErrJobCancelled Reason = "JOB_CANCELLED"
	// ErrJobNotFound means that the job never existed, or has finished and is not retained.
	ErrJobNotFound Reason = "JOB_NOT_FOUND"
	// ErrResultDropped means that the job is done, but it had no KeepResult, or its result was too large,
	// could not be encoded unchanged, or is gone.
	ErrResultDropped Reason = "RESULT_DROPPED"
)

// Reasons that the client itself reports.
const (
	// ErrUnavailable means that no member served the request within [Config.Timeout].
	ErrUnavailable Reason = "UNAVAILABLE"
	// ErrInterrupted means that the call's context ended. The error also matches the context's.
	ErrInterrupted  Reason = "INTERRUPTED"
	ErrLoginFailed  Reason = "LOGIN_FAILED"
	ErrClientClosed Reason = "CLIENT_CLOSED"
	// ErrTimestampWentBack means that the cluster is below a timestamp that the client has received, as after
	// a restore. The message has the command that repairs it.
	ErrTimestampWentBack Reason = "TIMESTAMP_WENT_BACK"
	// ErrTooLarge means that a proxy rejected the request for its size. It also matches [ErrInvalid].
	ErrTooLarge Reason = "REQUEST_TOO_LARGE"
)

const (
	errCancelled       Reason = "CANCELLED"
	errRejected        Reason = "REJECTED"
	errTooManyRequests Reason = "TOO_MANY_REQUESTS"
	errUnimplemented   Reason = "UNIMPLEMENTED"
	errWaitTimedOut    Reason = "WAIT_TIMED_OUT"
)

// Error is a failed call, or the end of a session, grant or claim.
type Error struct {
	Reason  Reason
	Message string
	// Metadata holds the details of some reasons, such as the "value" of OUT_OF_BOUNDS.
	Metadata map[string]string
	// MayHaveApplied is true if the request may have taken effect, or still may.
	MayHaveApplied bool

	code  codes.Code
	cause error
	// isBlameless: the member was serving other calls, so the client stays with it.
	isBlameless bool
	// brokeChannel: the call's channel ended. rejectedChannel: a new one would fare no better.
	brokeChannel, rejectedChannel bool
	// isStaleToken: the token source has no valid token at present.
	isStaleToken bool
	// isNewestToken: the member has rejected the newest token, which others may accept if they trust its issuer.
	isNewestToken bool
	// isUnrouted: a proxy has no route for the request, as during a deployment.
	isUnrouted bool
	// httpCode is the status of a response that is not gRPC.
	httpCode int
	// wrongEndpoint is set if the endpoint does not serve the client API, or is too old.
	wrongEndpoint *member
	// isLocated: the message names the endpoint.
	isLocated bool
}

func (e *Error) Error() string {
	text := fmt.Sprintf("conclave: %s: %s", e.Reason, e.Message)
	if e.MayHaveApplied {
		text += " (the request may have been applied)"
	}
	return text
}

// Unwrap returns the context's error if the call was interrupted.
func (e *Error) Unwrap() error { return e.cause }

// Is reports whether target is the error's [Reason] or its family.
func (e *Error) Is(target error) bool {
	switch target {
	case ErrSessionLost:
		return strings.HasPrefix(string(e.Reason), "SESSION_")
	case ErrInterrupted:
		return e.cause != nil
	case ErrInvalid:
		return strings.HasPrefix(string(e.Reason), "INVALID_") ||
			e.Reason == ErrTooLarge || e.Reason == ErrKeyOfDeadJob || e.Reason == ErrUnknownBatch
	}
	return target == e.Reason
}

// MayHaveApplied reports whether a call that failed with err may still have taken effect.
func MayHaveApplied(err error) bool {
	var failure *Error
	return errors.As(err, &failure) && failure.MayHaveApplied
}

// withoutEffect clears MayHaveApplied in the error of a call.
func withoutEffect(err error) error {
	if failure, ok := err.(*Error); ok {
		failure.MayHaveApplied = false
	}
	return err
}

// copyOf returns an error that its receiver may change.
func copyOf(err error) error {
	if failure, ok := err.(*Error); ok {
		return new(*failure)
	}
	return err
}

func newError(reason Reason, format string, args ...any) *Error {
	return &Error{Reason: reason, Message: fmt.Sprintf(format, args...)}
}

// fromStatus converts a gRPC error. sent tells whether the request may have left the client.
func fromStatus(err error, sent bool) *Error {
	if known, ok := err.(*Error); ok {
		return known
	}
	s := status.Convert(err)
	var httpCode int
	if _, err := fmt.Sscanf(s.Message(), "unexpected HTTP status code received from server: %d", &httpCode); err == nil {
		return fromProxy(httpCode, s.Code(), sent)
	} else if strings.HasPrefix(s.Message(), "stream terminated by RST_STREAM") {
		// gRPC gives some resets the code of a rejection, although the request may have arrived.
		s = status.New(codes.Unavailable, s.Message())
	}
	failure := &Error{Message: s.Message(), code: s.Code()}
	for _, detail := range s.Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok && info.Domain == "conclave.dev" {
			failure.Reason, failure.Metadata = Reason(info.Reason), info.Metadata
			failure.MayHaveApplied = info.Metadata["may_have_applied"] == "true"
			return failure
		}
	}
	switch s.Code() {
	case codes.Unauthenticated:
		failure.Reason = ErrLoginNeeded
	case codes.PermissionDenied:
		failure.Reason = ErrPermissionDenied
	case codes.Unimplemented:
		failure.Reason = errUnimplemented
	case codes.InvalidArgument, codes.OutOfRange, codes.ResourceExhausted:
		// The last two are how gRPC rejects a message that is too large.
		failure.Reason = ErrInvalid
	case codes.NotFound, codes.AlreadyExists, codes.FailedPrecondition:
		failure.Reason = errRejected
	default:
		failure.Reason, failure.MayHaveApplied = ErrUnavailable, sent
		if strings.HasPrefix(s.Message(), "grpc: error while marshaling") {
			failure.Reason, failure.MayHaveApplied = ErrInvalid, false
		}
	}
	return failure
}

// fromProxy converts a response that is not gRPC, which the library describes only as text.
func fromProxy(httpCode int, code codes.Code, sent bool) *Error {
	failure := newError(errRejected, "a proxy or another server responded with %s", httpStatus(httpCode))
	failure.code, failure.httpCode = code, httpCode
	switch httpCode {
	case http.StatusUnauthorized:
		failure.Reason = ErrLoginNeeded
	case http.StatusForbidden:
		failure.Reason = ErrPermissionDenied
	case http.StatusNotFound:
		failure.Reason, failure.isUnrouted = errUnimplemented, true
	case http.StatusRequestEntityTooLarge:
		failure.Reason = ErrTooLarge
	case http.StatusNotImplemented, http.StatusHTTPVersionNotSupported:
	case http.StatusRequestTimeout, http.StatusMisdirectedRequest, http.StatusTooEarly, http.StatusTooManyRequests:
		failure.Reason, failure.MayHaveApplied = ErrUnavailable, sent
	default:
		if httpCode < 300 || httpCode >= 500 {
			failure.Reason, failure.MayHaveApplied = ErrUnavailable, sent
		}
	}
	return failure
}

// at returns a copy of the failure that names the endpoint.
func (e *Error) at(m *member) *Error {
	located := *e
	if !e.isLocated {
		located.Message, located.isLocated = m.address+": "+e.Message, true
	}
	return &located
}

// blamesMember reports whether another member might serve the request.
func (e *Error) blamesMember() bool {
	switch e.Reason {
	case ErrUnavailable, "NOT_LEADER", "NOT_AGREED", "SHUTTING_DOWN", "OUTCOME_UNKNOWN", "INTERNAL":
		return true
	}
	return e.wrongEndpoint != nil
}

// isTemporary reports whether the same request may succeed when it is sent again.
func (e *Error) isTemporary() bool {
	return e.blamesMember() || e.Reason == "OVERLOADED" || e.Reason == errTooManyRequests ||
		e.Reason == errLoginAgain
}

// isCertificate reports whether either side rejected the other's certificate. gRPC offers only text.
func (e *Error) isCertificate() bool {
	return e.Reason == ErrUnavailable && strings.Contains(e.Message, "tls: ")
}
