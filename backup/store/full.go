package store

import (
	"errors"
	"net/http"
	"slices"
	"syscall"
)

// fullCodes are the error codes of S3 services for a full disk or an exhausted quota.
var fullCodes = []string{"QuotaExceeded", "XMinioStorageFull", "XMinioAdminBucketQuotaExceeded"}

// IsFull reports whether a store has refused a write for lack of space. Such a store still reads, lists and deletes.
func IsFull(err error) bool {
	e, ok := errors.AsType[*Error](err)
	if !ok {
		return false
	}
	if errors.Is(e, syscall.ENOSPC) || errors.Is(e, syscall.EDQUOT) {
		return true
	}
	code, status := responseOf(e)
	return status == http.StatusInsufficientStorage || slices.Contains(fullCodes, code)
}
