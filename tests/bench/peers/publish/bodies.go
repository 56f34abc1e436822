// Message bodies that do not compress. Flotilla compresses consecutive messages together, so even a random body would
// take almost no space if every message repeated it.

package main

import (
	cryptorand "crypto/rand"
	"math/rand/v2"
)

// bodyOffsets far exceeds the window in which a codec finds repetitions.
const bodyOffsets = 8 << 20

// randomBodies returns a function that gives a body of `size` bytes without copying. The function is safe for
// concurrent use, and callers must not modify the bodies.
func randomBodies(size int) func() []byte {
	noise := make([]byte, bodyOffsets+size)
	cryptorand.Read(noise)
	return func() []byte {
		return noise[rand.IntN(bodyOffsets):][:size:size]
	}
}
