//! What a client sends, and the connections it uses.
