package api

// Reasons of errors in the Mirrors service, which also uses those of the Groups service.
const (
	// ReasonNoMirror means that the mirror doesn't exist. Its status code is codes.NotFound.
	ReasonNoMirror = "NO_MIRROR"
	// ReasonMirrorDiffers means that the mirror exists with other settings. Its status code is codes.FailedPrecondition.
	ReasonMirrorDiffers = "MIRROR_DIFFERS"
	// ReasonCopiesKept means that the mirror may not repeat a deletion. Its status code is codes.PermissionDenied.
	ReasonCopiesKept = "COPIES_KEPT"
)
