"""What all routes share: parameters, paths, responses and errors."""
